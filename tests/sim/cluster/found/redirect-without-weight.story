# route ls reported an error for a redirect with the weight 0, which the proxy answers itself.
seed 1
cluster 1 0 route
route n1 service update -d --route-add a.example.com:80,redirect=site.example.com,weight=0 route-a
