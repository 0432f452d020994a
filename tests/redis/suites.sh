# Runs the test suites of redis-py and Redis on the first node. It needs `here`, and the variables of peer.sh.

# redis_py_suite MODE FILE...
redis_py_suite() (
  url=redis://127.0.0.1:${ports[0]}
  cd "$REDIS_PY_SOURCE"
  PYTHONPATH=$here PYTHONDONTWRITEBYTECODE=1 "$REDIS_PY" -m pytest -p redis_py_tests -p no:cacheprovider --quiet --tb=short \
    --disable-warnings -o filterwarnings= --redis-url "$url" --redis-mod-url "$url" --kvasir-mode "$@"
)

# unpack_redis_suite MODE SED_SCRIPT...: makes a temporary copy of Redis's tests, and adapts it.
unpack_redis_suite() {
  cat "$here/skip" "$here/skip-mode-$1" >"$folder/skip"
  shift
  mkdir -p "$folder/suite/src"
  tar -xzf "$REDIS_SOURCE.tar.gz" -C "$folder/suite" --strip-components 1 --wildcards --no-wildcards-match-slash '*/tests'
  sed -i "${@/#/--file=$here/}" "$folder"/suite/tests/unit/{,type/}*.tcl
  ln -s "$(command -v redis-cli)" "$(command -v redis-benchmark)" "$folder/suite/src/"
}

# redis_suite 'UNIT...' OPTION...
redis_suite() (
  options=(--host 127.0.0.1 --port "${ports[0]}" --ignore-encoding --ignore-digest --skipfile "$folder/skip")
  for unit in $1; do options+=(--single "unit/$unit"); done
  cd "$folder/suite"
  tclsh tests/test_helper.tcl "${options[@]}" "${@:2}"
)

# The units that both modes run. Not type/list-2: all its tests are tagged as slow.
units="type/string type/incr type/hash type/set type/zset type/list type/list-3 expire scan protocol keyspace pubsub"
