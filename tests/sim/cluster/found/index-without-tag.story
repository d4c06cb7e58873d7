# `image ls --cluster` left out a service's multi-platform image once that had lost its tag.
seed 1
cluster 1 0 image
image push n1 b
image push n1 a
image deploy n1 image-repo:a
image rm n1 image-repo:a
