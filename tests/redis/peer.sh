# Sets `ports` to the Redis ports of a cluster of `kvasir dev`, and starts a Redis on the socket `$folder/redis`.
ports=()
for url in ${KVASIR_URL//,/ }; do
  ports+=($((${url##*:} + 300)))
done
folder=$(mktemp -d)
redis-server --bind 127.0.0.1 --port 0 --unixsocket "$folder/redis" --save '' --hz 500 --dir "$folder" >"$folder/log" &
trap 'kill $!; rm -rf "$folder"' EXIT
until redis-cli -s "$folder/redis" ping >/dev/null 2>&1; do
  kill -0 $! || { cat "$folder/log"; exit 1; }
  sleep 0.05
done
