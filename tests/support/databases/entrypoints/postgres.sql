-- An init script with what a dump's own DROP statements cannot remove.
CREATE ROLE app LOGIN PASSWORD 'secret';
CREATE ROLE "Former Clerk" IN ROLE app;
CREATE DATABASE "old one" OWNER "Former Clerk";
CREATE DATABASE template_maps IS_TEMPLATE true;
CREATE TABLE notes (id serial PRIMARY KEY, body text);
INSERT INTO notes (body) VALUES ('from the script');
ALTER TABLE notes OWNER TO app;
ALTER ROLE CURRENT_USER SET work_mem = '5MB';
GRANT CREATE ON TABLESPACE pg_default TO app;
GRANT SET ON PARAMETER log_statement TO app;
\connect postgres
GRANT ALL ON DATABASE postgres TO app;
GRANT ALL ON SCHEMA public TO app;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO app;
\connect template1
CREATE TABLE inherited (id int);
GRANT SELECT ON inherited TO app;
\connect template_maps
CREATE EXTENSION fuzzystrmatch;
