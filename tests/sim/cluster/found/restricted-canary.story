# A service that joined an open route with `allow` got requests before its list was in force.
seed 6186
cluster 1 2 route
n1$ network create -d overlay net
route n1 service update -d --no-resolve-image --route-add x.w.example.com/api:80,http route-b
wait 0.3
route n1 service update -d --no-resolve-image --route-add x.w.example.com/api:80,weight=50,allow=10.0.0.0/8 route-a
wait 0.3
