# A stopping daemon crashed on a TLS connection that had been closed twice.
seed 3759
cluster 3 2 secret tune
after 0.004 rough n1 for 45
after 0.6303 restart n1 for 0.3
wait 4
after 0.0556 rough n3 for 0.3
after 0.0654 restart n3 for 0.3
secret n3 password-2
after 0.0371 restart n5 for 0.3
secret n1 back
wait 0.1
n2$ update --allow none
n2$ service rollback -d tune
