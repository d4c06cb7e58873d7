# A failed poll removed the DNS record that the ACME server had yet to look for.
seed 445
cluster 1 0 route
route n1 proxy enable --acme-challenge dns
wait 5
route n1 service create -d --no-resolve-image --name route-c --route a.example.com:80 web:1
wait 1.3
route acme fails 40
