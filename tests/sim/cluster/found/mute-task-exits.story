# Requests to a mute task fail when it exits, and do not count against the tasks that remain.
seed 136560382080
cluster 3 1 pager route
route n2 service update -d --no-resolve-image --env-add MUTE=1 route-site
wait 3
wait 3
wait 15
route n1 service update -d --no-resolve-image --image crash:1 route-site
wait 3
wait 15
route acme limits 20
route n2 certificate renew -d site.example.com
n3$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "web:2", "volumes": ["db:/data"]}, "web": {"image": "web:1", "deploy": {"replicas": 2}}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
