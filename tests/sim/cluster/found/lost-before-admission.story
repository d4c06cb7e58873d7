# A connection that broke while its stream was being accepted left a traceback in the log.
seed 1
cluster 3 1
after 0 fail-writes leader for 10
after 0 reset leader for 10
