# A user who asked for a join token got a KeyError from the client.
seed 1
cluster 1 0 grant
grant n1 alice reads-token root
