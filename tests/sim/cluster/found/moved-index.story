# `image move` left the images of a multi-platform name behind, so that nobody could pull it.
seed 1
cluster 1 0 image
image publish n1 n1 a index
image move n1 a
