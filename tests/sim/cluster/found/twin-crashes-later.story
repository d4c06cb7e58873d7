# One deployment took two services down, a second apart. The later one got an alert of its own.
seed 1
cluster 1 0 pager
pager n1 breaks twins
wait 130
