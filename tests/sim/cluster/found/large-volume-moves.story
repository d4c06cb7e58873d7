# A move failed after 15 s: the error of the first attempt to connect outlasted a long first copy.
seed 1
cluster 1 3 replica
replica n1 grow 70
replica n1 migrate replica_data n4
