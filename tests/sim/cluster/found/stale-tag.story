# A manager that was cut from the leader resolved a tag to its former image, which was deployed.
seed 1
cluster 3 0 image
image push n1 a
wait 2
after 0 cut n1 n3 for 4
image push n1 a
image deploy n3 image-repo:a
