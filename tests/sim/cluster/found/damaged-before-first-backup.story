# A repository whose config was damaged before its first backup was never verified, and so never replaced.
seed 70043
cluster 1 2 backup replica move trust
n1$ network create -d overlay net
after 0.007 kill n1 for 0.3
move n1 deploys broken
wait 15
backup n1 wrong backup-target cancel missing
n1$ service create -d --no-resolve-image --name wiki --replicas 2 --health-cmd true --health-interval 2s --mount source=wiki-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:2
wait 15
trust sign n1 2 b bundle
wait 15
backup n1 restore backup_log 10 -d
replica n1 migrate replica_data n2
wait 4
trust update n1 2
wait 1
move n1 backs-up
move n1 deploys renamed
n1$ service create -d --no-resolve-image --name blog --replicas 1 --publish 8000:80 --health-cmd true --health-interval 2s web:2
wait 0.1
move n1 deploys broken
trust sign n1 3 a bundle
backup n1 hurry
wait 15
backup n1 try backup-target run -d
wait 1
trust rollback n1 3
replica n1 update replica_log max-loss=none
trust require n1 warn
wait 0.1
backup n1 damage corrupt /config 4
move n1 to n2
wait 0.1
move n1 backs-up
wait 4
backup n1 restore replica_data last
wait 4
n1$ service create -d --no-resolve-image --name chat --mode global --network net --update-order start-first --health-cmd true --health-interval 2s web:1
wait 0.1
n1$ service update -d --force blog
wait 1
backup n1 damage corrupt /data/ 7
