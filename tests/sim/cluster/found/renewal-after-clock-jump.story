# A retry that was planned while the clock was ahead waited for half an hour.
seed 2800
cluster 3 1 pull
n1$ network create -d overlay net
n2$ service history blog
wait 4
n2$ node update --availability active n1
pull cache n2 enable registry.example.com
wait 4
after 0.0034 reset leader for 2
n2$ node update --availability drain n2
after 0.9295 advance-clock n4 for 2
n3$ service history blog
n3$ ca --rotate -d
