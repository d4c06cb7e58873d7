# As in the official image, root starts it in /data, and gives the files there to its user.
is_initialized() { test -e /data/dump.rdb -o -d /data/appendonlydir; }
is_healthy() { redis-cli -e ping; }
initialize() { :; }
serve() {
  cd /data
  chown -R redis .
  exec su -p redis -c "exec redis-server --appendonly $APPENDONLY"
}
load() {
  redis-cli -e -r -1 -i 0.05 eval "local id = redis.call('incr', 'last')
    redis.call('sadd', 'ledger', id); redis.call('incr', 'balance'); return id" 0
}
check() {
  redis-cli -e save >&2
  redis-check-rdb /data/dump.rdb >&2
  redis-cli -e scard ledger
  redis-cli -e mget last balance
}
