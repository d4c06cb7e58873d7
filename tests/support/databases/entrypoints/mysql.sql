-- An init script whose objects are changed or dropped before the dump.
CREATE USER app IDENTIFIED BY 'secret', former IDENTIFIED BY 'secret';
CREATE DATABASE `old ``one```;
CREATE TABLE notes (id int AUTO_INCREMENT PRIMARY KEY, body longblob);
CREATE TABLE obsolete (id int PRIMARY KEY);
CREATE TABLE `old ``one```.child (id int, FOREIGN KEY (id) REFERENCES shop.obsolete (id));
INSERT INTO notes (body) VALUES ('from the script');
GRANT SELECT ON notes TO app;
