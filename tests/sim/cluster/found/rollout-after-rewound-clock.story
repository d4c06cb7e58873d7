# a task that had started while the clock was ahead never counted as monitored, so its deployment had no outcome
seed 7015
cluster 1 1 git up app
n1$ network create -d overlay net
n1$ update --task-history-limit 0
wait 10
git rm n1
wait 3
git follow n1 branch 1
wait 5
after 0 rewind-clock n2 for 7.99
after 0.5 rewind-clock n2 for 8.08
after 6 rewind-clock leader for 7.76
git push main invalid n1
git push main invalid n1
wait 1
wait 2
recover
up n1 1
wait 0.1
git push main same n1
wait 0.5
git reset
wait 0.5
git verify
wait 0.1
git push main good n1
git verify
wait 1
git push main intruding n1
git reset
git verify
wait 1
n1$ service restart -d up_web
wait 1
wait 7
after 0 advance-clock leader for 11.27
after 0.5 advance-clock leader for 6.93
after 6 advance-clock leader for 9.00
git env n1 99
wait 0.5
git redeploy n1
wait 2
recover
git push feature/a good
wait 3
git push feature/b good
wait 3
git push feature/c good
wait 0.1
git wrong n1 --host *.internal
wait 4
git push feature/a good
wait 0.5
git push feature/b good
wait 0.5
git push feature/c good
wait 14
after 0 advance-clock n2 for 5.10
after 0.5 advance-clock leader for 6.91
after 6 advance-clock n2 for 11.22
git env n1 5
git redeploy n1
wait 1
wait 2
recover
