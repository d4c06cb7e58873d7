# Two services that had swapped ports blocked each other's rollback.
seed 7
cluster 1 1
n1$ stack deploy -d --prune --resolve-image never s <<< {"services": {"a": {"image": "web:1", "ports": ["81:80"], "deploy": {"update_config": {"failure_action": "rollback"}}}, "b": {"image": "web:1", "ports": ["82:80"], "deploy": {"update_config": {"failure_action": "rollback"}}}}, "volumes": {"v": {}}}
wait 25
n1$ stack deploy -d --prune --resolve-image never s <<< {"services": {"a": {"image": "crash:1", "ports": ["82:80"], "deploy": {"update_config": {"failure_action": "rollback"}}}, "b": {"image": "crash:1", "ports": ["81:80"], "deploy": {"update_config": {"failure_action": "rollback"}}}}, "volumes": {"v": {}}}
wait 25
