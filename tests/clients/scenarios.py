"""What every client library must do. Each scenario runs for all libraries at once, each in a bucket of its own."""

import itertools
import json
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from balancer import Balancer
from cluster import BASE_PORT, until

SCENARIOS = []


def in_parallel(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


def are_in_turn(spans):
    return all(a["end"] < b["start"] and a["fence"] < b["fence"] for a, b in itertools.pairwise(spans))


def scenario(function):
    SCENARIOS.append(function)
    return function


def for_each_library(function):
    def run(cluster, libraries):
        in_parallel(lambda library: function(cluster, library), libraries)

    run.__name__ = function.__name__
    return scenario(run)


@for_each_library
def values_conditions_and_conflicts(cluster, library):
    client = cluster.agent(library)
    for key in ["a/../b c+%2F?#", "\xff\x00.", "k" * 4096]:
        assert client("get", key)["values"] == []
        client("put", key, value="\x00\xfe", w="all")
        assert client("get", key, r=1, sloppy=False)["values"] == ["\x00\xfe"]
        client("delete", key)
        assert client("get", key)["values"] == []
    client("put", "empty", value="")
    assert client("get", "empty")["values"] == [""]
    assert client.attempt("put", "k", value="v", w=9) == {"error": "KvasirError", "code": "bad_level", "may_be_stored": False}

    client("put", "cart", value="milk")
    client("put", "cart", value="tea")
    assert client.attempt("append", "cart", word="eggs", merge=False)["error"] == "ConflictError"
    assert client("get", "cart")["values"] == ["milk", "tea"]
    client("append", "cart", word="eggs", merge=True)
    assert client("get", "cart")["values"] == ["eggs milk tea"]

    etag = client("put", "leader", value="ada", if_absent=True)["etag"]
    assert client.attempt("put", "leader", value="bob", if_absent=True)["error"] == "ConditionFailedError"
    client("put", "leader", value="bob", if_match=etag, ttl=1)
    assert client.attempt("delete", "leader", if_match=etag)["error"] == "ConditionFailedError"
    until(lambda: client("get", "leader")["values"] == [])
    client("put", "leader", value="eve", if_absent=True)


@for_each_library
def batches_and_listing(cluster, library):
    client, keys = cluster.agent(library), sorted(["p +\xff"] + [f"p +{number}" for number in range(1200)])

    def batch(*items):
        return client("batch", items=[{"bucket": library.name} | item for item in items])["results"]

    for start in range(0, len(keys), 200):
        results = batch(*({"op": "put", "key": key, "value": key, "ttl": 600} for key in keys[start : start + 200]))
        assert not [result for result in results if "error" in result]
    assert client("keys", prefix="p +")["keys"] == keys
    found, missing, refused = batch({"op": "get", "key": "p +\xff"}, {"op": "get", "key": ".."}, {"op": "get", "key": ""})
    assert (found["values"], missing["values"], refused["code"]) == (["p +\xff"], [], "empty_key")
    batch({"op": "delete", "key": "p +\xff", "context": found["context"]})
    assert client("get", "p +\xff")["values"] == []

    create = {"op": "put", "key": "once", "value": "v", "if_absent": True}
    created, refused = sorted(batch(create, create), key=lambda result: "error" in result)
    assert refused == {"error": "ConditionFailedError", "code": "precondition_failed", "may_be_stored": False}
    assert batch({"op": "get", "key": "once"})[0]["etag"] == created["etag"] == client("get", "once")["etag"]
    assert "error" not in batch({"op": "put", "key": "once", "value": "w", "if_match": created["etag"]})[0]
    assert batch({"op": "delete", "key": "once", "if_match": created["etag"]}) == [refused]
    assert batch() == []


@for_each_library
def updates_lose_nothing_and_can_keep_the_expiry(cluster, library):
    client, started_ms = cluster.agent(library), time.time() * 1000
    client("add", "sold", ttl=600, keep_ttl=True)
    expires_ms = client("get", "sold")["expires_ms"]
    assert started_ms - 1 < expires_ms - 600_000 < time.time() * 1000
    client("add", "sold", times=10, ttl=5, keep_ttl=True)
    item = {"op": "get", "bucket": library.name, "key": "sold"}
    for op, fields in [
        ("put", {"key": "sold", "value": "0", "ttl": 0}),
        ("add", {"key": "sold", "ttl": 0.0001}),
        ("batch", {"items": [item | {"op": "put", "value": "0", "ttl": 0}]}),
        ("keys", {"bucket": ""}),
    ]:
        assert client.attempt(op, **fields) == {"error": "KvasirError", "code": None, "may_be_stored": False}, op
    for entry in [client("get", "sold"), client("entries", prefix="so")["sold"], *client("batch", items=[item])["results"]]:
        assert (entry["values"], entry["expires_ms"]) == (["11"], expires_ms)
    client("put", "sold", value="sibling", ttl=60)
    assert client("get", "sold")["expires_ms"] == expires_ms
    client("put", "sold", value="permanent")
    assert client("get", "sold")["expires_ms"] is None


@for_each_library
def updates_with_a_merge_function_lose_nothing_if_the_last_write_wins(cluster, library):
    def add_items(name):
        client = cluster.agent(library)
        for number in range(50):
            client("append", "cart", bucket=bucket, word=f"{name}{number}", merge=True)

    bucket, client = f"{library.name}-last", cluster.agent(library)
    cluster.run("bucket", "set", bucket, "--mode", "lastWriteWins")
    in_parallel(add_items, ["a", "b"])
    [cart] = client("get", "cart", bucket=bucket)["values"]
    assert len(cart.split()) == 100, (library.name, len(cart.split()))

    cluster.run("bucket", "set", bucket, "--atomic", "off")
    for merge in [True, False]:
        refusal = client.attempt("append", "cart", bucket=bucket, word="late", merge=merge)
        assert refusal == {"error": "KvasirError", "code": None, "may_be_stored": False}
    assert client("get", "cart", bucket=bucket)["values"] == [cart]


@for_each_library
def certificates_are_read_again(cluster, library):
    folder, own = cluster.folder / f"{library.name}-tls", cluster.folder / "data/tls/ca"
    cluster.run("cert", "ca", "--out", folder / "foreign")
    for user in ["app", "stranger"]:
        cluster.run("cert", "client", "--ca-dir", own, "--user", user, "--out", folder / user)
    ca, cert, key = (str(folder / name) for name in ["foreign/ca.crt", "stranger/tls.crt", "stranger/tls.key"])
    client = cluster.agent(library, KVASIR_CA=ca, KVASIR_CERT=cert, KVASIR_KEY=key, KVASIR_TOKEN_FILE="")
    assert client.attempt("get", "k") == {"error": "KvasirError", "code": None, "may_be_stored": False}
    shutil.copy(own / "ca.crt", ca)
    assert (refusal := client.attempt("get", "k"))["code"]
    shutil.copy(folder / "app/tls.crt", cert)
    assert client.attempt("get", "k") == refusal, "a certificate without its key is not used yet"
    shutil.copy(folder / "app/tls.key", key)
    client("get", "k")


@for_each_library
def tokens_rotate_and_servers_are_verified(cluster, library):
    token = cluster.folder / f"{library.name}.token"
    token.write_text("kv1.app." + "A" * 43)
    client = cluster.agent(library, KVASIR_TOKEN_FILE=str(token))
    assert client.attempt("get", "k")["code"] in ("token_required", "token_refused")
    token.write_text("two\nlines")
    assert client.attempt("put", "k", value="v") == {"error": "KvasirError", "code": None, "may_be_stored": False}
    token.write_text(cluster.token.read_text())
    client("get", "k")
    # A watch outlasts a moment without a valid token.
    writer = cluster.agent(library)
    client.send("watch", "rotating", until="second")
    time.sleep(2)
    token.write_text("two\nlines")
    writer("put", "rotating", value="first")
    time.sleep(1)
    token.write_text("kv1.app." + "A" * 43)
    time.sleep(7)
    token.write_text(cluster.token.read_text())
    writer("put", "rotating", value="second")
    assert "seen" in client.receive()
    untrusting = cluster.agent(library, KVASIR_CA="").attempt("put", "k", value="v", if_absent=True)
    assert untrusting == {"error": "KvasirError", "code": None, "may_be_stored": False}


@for_each_library
def locks_are_renewed_and_need_atomic_writes(cluster, library):
    holder, other = cluster.agent(library), cluster.agent(library)
    holder.send("hold", "long", seconds=8, ttl=6, name="pod 1")
    until(lambda: other("get", "long")["values"])
    assert other.attempt("hold", "long", seconds=0, timeout=0.3)["error"] == "LockError"
    assert other("hold", "long", seconds=0, cancel_after=0.3) == {"cancelled": True}
    assert other("holder", "long") == {"name": "pod 1"}
    second, first = other("hold", "long", seconds=0), holder.receive()
    assert "lost" not in first and first["start"] + 7 < first["end"] < second["start"], (first, second)
    assert other("get", "long")["values"] == [] and other("holder", "long") == {"name": None}
    cluster.run("bucket", "clear", library.name, "--yes")
    assert first["fence"] < second["fence"] < other("hold", "long", seconds=0)["fence"]
    bucket = f"{library.name}-off"
    holder.send("hold", "k", bucket=bucket, seconds=60, ttl=6)
    until(lambda: other("get", "k", bucket=bucket)["values"])
    cluster.run("bucket", "set", bucket, "--atomic", "off")
    assert holder.receive()["lost"]
    until(lambda: other.attempt("hold", "new", bucket=bucket, seconds=0).get("error") == "LockError")


@scenario
def only_safe_writes_are_repeated(cluster, libraries):
    closed = f"https://127.0.0.1:{BASE_PORT + 99}"
    writes = [("put", {"value": "v", "if_absent": True}), ("delete", {}), ("put", {"value": "v"})]
    clients = [
        (cluster.agent(library, KVASIR_URL=f"{closed},{cluster.urls[4]}"), write) for library in libraries for write in writes
    ]
    in_parallel(lambda pair: pair[0]("delete", "warm"), clients)
    cluster.console("pause 4")
    for number, (client, (op, fields)) in enumerate(clients):
        client.send(op, f"frozen{number}", **fields)
    unsafe = [client.receive() for client, (_, fields) in clients if fields != {"value": "v"}]
    cluster.console("resume 4")
    assert all(result["error"] == "UnavailableError" and result["may_be_stored"] for result in unsafe), unsafe
    cluster.heal()
    for number, (client, _) in list(enumerate(clients))[2::3]:
        assert "error" not in client.receive()
        assert client("get", f"frozen{number}")["values"] == ["v"]


@scenario
def an_isolated_client_loses_its_lock_and_knows_no_owner(cluster, libraries):
    holders = [cluster.agent(library, KVASIR_URL=cluster.urls[0]) for library in libraries]
    others = [cluster.agent(library, KVASIR_URL=",".join(cluster.urls[1:])) for library in libraries]
    for holder, other in zip(holders, others, strict=True):
        holder.send("hold", "cut", seconds=60, ttl=5)
        until(lambda other=other: other("get", "cut")["values"])
    cluster.console("partition 0")

    def check(pair):
        holder, other = pair
        second, first = other("hold", "cut", seconds=0, timeout=60), holder.receive()
        assert first["lost"] and first["end"] < second["start"], (first, second)
        numbers = itertools.count()
        until(lambda: holder.attempt("get", f"none{next(numbers)}", r=1).get("error") == "NoOwnerError")
        assert holder.attempt("keys", r=1)["error"] == "NoOwnerError"

    in_parallel(check, list(zip(holders, others, strict=True)))
    cluster.heal()


@scenario
def a_delete_without_owners_is_an_error(cluster, libraries):
    cluster.run("put", "default", "far", "old", "-w", "all")
    owners = json.loads(cluster.run("where", "default", "far", "-o", "json").stdout)["owners"]
    first, second = (node for node in range(5) if cluster.status(node)["answeredBy"] not in owners)
    cluster.console(f"partition {first},{second}")

    def check(library):
        client, expected = cluster.agent(library, KVASIR_URL=cluster.urls[first]), {"error": "NoOwnerError", "code": None}
        until(lambda: client.attempt("get", "far", bucket="default", sloppy=True) == expected | {"may_be_stored": False})
        items = [{"op": "delete", "bucket": "default", "key": "far"}]
        refused = {"error": "NoOwnerError", "code": "owners_unreachable", "may_be_stored": False}
        until(lambda: client.attempt("delete", "far", bucket="default") == refused)
        until(lambda: client.attempt("batch", items=items) == {"results": [refused]})
        until(lambda: client.attempt("delete", "far", bucket="default", sloppy=True) == expected | {"may_be_stored": True})
        until(lambda: client.attempt("batch", items=items, sloppy=True) == {"results": [expected | {"may_be_stored": True}]})

    in_parallel(check, libraries)
    cluster.heal()


@scenario
def one_owner_proves_no_absence_but_accepts_updates(cluster, libraries):
    ids = [cluster.status(node)["answeredBy"] for node in range(5)]

    def find_key(library):
        """Returns a key of which nodes 0 and 1 have one replica, and the other nodes two."""
        client = cluster.agent(library)
        for key in (f"split{number}" for number in itertools.count()):
            # `where` fails for a key without a record.
            client("delete", key, w="all")
            owners = json.loads(cluster.run("where", library.name, key, "-o", "json").stdout)["owners"]
            if len(set(owners) & set(ids[:2])) == 1:
                return key

    keys = in_parallel(find_key, libraries)
    cluster.console("partition 0,1")

    def check(pair):
        library, key = pair
        client, majority = (cluster.agent(library, KVASIR_URL=cluster.urls[node]) for node in (0, 2))
        until(lambda: "error" not in majority.attempt("put", key, value="milk", sloppy=False))
        until(lambda: client.attempt("get", key).get("error") == "NoOwnerError")
        refusal = {"error": "NoOwnerError", "code": "owners_unreachable", "may_be_stored": False}
        assert client.attempt("get", key) == client.attempt("keys") == refusal
        assert client("batch", items=[{"op": "get", "bucket": library.name, "key": key}])["results"] == [refusal]
        assert client("get", key, sloppy=True)["values"] == client("get", key, r=1)["values"] == []
        assert client("append", key, word="tea", merge=True) == {"value": "tea"}

    in_parallel(check, list(zip(libraries, keys, strict=True)))
    cluster.heal()
    for library, key in zip(libraries, keys, strict=True):
        assert cluster.agent(library)("get", key, r="all")["values"] == ["milk", "tea"]


@scenario
def carts_locks_and_watches_survive_a_kill_and_a_partition(cluster, libraries):
    stop = threading.Event()

    def shop(client):
        """Adds items and removes every other one. A removal is a word of its own, so that a union keeps it."""
        words = []
        while not stop.wait(0.05):
            word = f"-{words[-1][1:]}" if len(words) % 3 == 2 else f"+{client.process.pid}.{len(words)}"
            until(lambda word=word: "error" not in client.attempt("append", "shared", word=word, merge=True))
            words.append(word)
        return words

    def contend(client):
        results = [client.attempt("hold", "turns", seconds=0.1, ttl=3, timeout=2) for _ in iter(lambda: stop.wait(0.1), True)]
        return [result for result in results if "start" in result]

    def set_setting(client):
        while not stop.wait(0.2):
            client.attempt("put", "setting", value=str(time.time()), context=client.attempt("get", "setting").get("context"))

    def load(library):
        watcher = cluster.agent(library, KVASIR_URL=",".join(cluster.urls[:2]))
        watcher.send("watch", "setting", until="last")
        # Two shoppers stay on each side of the partition.
        sides = [",".join(cluster.urls[:2]), ",".join(cluster.urls[2:])] * 2
        jobs = [(shop, side) for side in sides] + [(contend, side) for side in sides[:3]] + [(set_setting, sides[1])]
        results = in_parallel(lambda job: job[0](cluster.agent(library, KVASIR_URL=job[1])), jobs)
        return watcher, sum(results[:4], []), sorted(sum(results[4:7], []), key=lambda span: span["start"])

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(in_parallel, load, libraries)
        try:
            for command, seconds in [("heal", 6), ("kill 1", 3), ("start 1", 2), ("partition 0,1", 12), ("heal", 3)]:
                cluster.console(command)
                time.sleep(seconds)
        finally:
            stop.set()
    cluster.heal()
    for library, (watcher, words, spans) in zip(libraries, running.result(), strict=True):
        client = cluster.agent(library)
        assert len(words) > 20 and set(" ".join(client("get", "shared", r="all")["values"]).split()) == set(words)
        assert len(spans) > 3 and are_in_turn(spans), spans
        client("put", "setting", value="last", context=client("get", "setting", r="all")["context"])
        assert len(watcher.receive()["seen"]) > 2
        print(f"  {library.name}: {len(words)} cart changes, {len(spans)} lock turns")


def read_and_write_beside_redis(client, redis):
    assert client("get", "greeting")["values"] == []
    client("put", "greeting", value="hello", ttl=600)
    assert redis("GET greeting") == "hello" and 500 < int(redis("TTL greeting").removeprefix(":")) <= 600
    assert redis("APPEND greeting !") == ":6"
    entry = client("get", "greeting")
    assert entry["values"] == ["hello!"] and f":{entry['expires_ms']}" == redis("PEXPIRETIME greeting")
    client("put", "greeting", value="\x00\xfe")
    assert client("get", "greeting")["values"] == ["\x00\xfe"] and redis("TTL greeting") == ":-1"
    client("delete", "greeting")
    assert client("get", "greeting")["values"] == [] and redis("EXISTS greeting") == ":0"

    assert redis("HSET user name Ada") == ":1"
    assert [json.loads(value) for value in client("get", "user")["values"]] == [{"type": "hash", "value": {"name": "Ada"}}]
    client("put", "user", value="Grace")
    assert redis("GET user") == "Grace"


def use_conditions_beside_redis(client, redis):
    refused = {"error": "ConditionFailedError", "code": "precondition_failed", "may_be_stored": False}
    created = client("put", "leader", value="ada", if_absent=True)["etag"]
    assert client.attempt("put", "leader", value="bob", if_absent=True) == refused and redis("SETNX leader bob") == ":0"
    replaced = client("put", "leader", value="bob", if_match=created)["etag"]
    assert client("get", "leader")["etag"] == replaced != created
    assert client.attempt("delete", "leader", if_match=created) == refused
    # The same value with another version.
    assert redis("SET leader bob") == "+OK"
    assert client.attempt("put", "leader", value="eve", if_match=replaced) == refused
    client("delete", "leader", if_match=client("get", "leader")["etag"])
    assert redis("EXISTS leader") == ":0"

    client.send("add", "sold", times=10)
    for _ in range(10):
        redis("INCR sold")
    assert client.receive() == {} and redis("GET sold") == "20"
    assert are_in_turn([client("hold", "lock", seconds=0.05) for _ in range(3)])


def list_beside_redis(client, redis):
    keys = sorted(f"page:{number}" for number in range(1200))
    assert redis(f"MSET {' '.join(f'{key} {key}' for key in keys[:1000])}") == "+OK"
    items = [{"op": "put", "bucket": client.bucket, "key": key, "value": key} for key in keys[1000:]]
    errors = [result for result in client("batch", items=items)["results"] if "error" in result]
    assert not errors, (len(errors), errors[0])
    assert client("keys", prefix="page:")["keys"] == keys
    assert redis(f"DEL {' '.join(keys[2:])}") == ":1198" and redis("RPUSH page:list a b") == ":2"
    found = {key: entry["values"] for key, entry in client("entries", prefix="page:").items()}
    assert [json.loads(value) for value in found.pop("page:list")] == [{"type": "list", "value": ["a", "b"]}]
    assert found == {key: [key] for key in keys[:2]}


def watch_beside_redis(client, redis, watcher):
    client("put", "setting", value="first")
    watcher.send("watch", "setting", until="last")
    changes = [lambda: redis("SET setting second"), lambda: client("delete", "setting"), lambda: redis("APPEND setting last")]
    for change in changes:
        # A watch skips a value that is replaced before it has read it.
        time.sleep(2)
        change()
    changed = time.monotonic()
    assert watcher.receive()["seen"] == [["first"], ["second"], [], ["last"]]
    assert time.monotonic() < changed + 10, "the watch was not notified, and read only at the end of its wait"


@scenario
def keys_of_a_serial_database_are_shared_with_redis_clients(cluster, libraries):
    def check(database):
        library, redis = libraries[database]._replace(name=f"redis-{database}"), partial(cluster.redis, database)
        client, watcher = cluster.agent(library), cluster.agent(library)
        assert watcher("keys")["keys"] == []
        read_and_write_beside_redis(client, redis)
        use_conditions_beside_redis(client, redis)
        list_beside_redis(client, redis)
        watch_beside_redis(client, redis, watcher)
        assert redis("FLUSHDB") == "+OK" and client("keys")["keys"] == client("get", "setting")["values"] == []

    for database in range(len(libraries)):
        cluster.run("bucket", "set", f"redis-{database}", "--mode", "serial")
    in_parallel(check, range(len(libraries)))


@scenario
def a_watch_outlasts_its_cluster(cluster, libraries):
    watchers = [cluster.agent(library) for library in libraries]
    for watcher in watchers:
        watcher("put", "restored", value="old")
        watcher.send("watch", "restored", until="new")
    time.sleep(1)
    cluster.replace()
    for library, watcher in zip(libraries, watchers, strict=True):
        cluster.agent(library)("put", "restored", value="new")
        assert watcher.receive()["seen"][0] == ["old"]


def all_scenarios_pass_behind_one_address(cluster, libraries):
    cluster.balancers = {}
    for one in SCENARIOS:
        one(cluster, [library._replace(name=f"{library.name}-balanced") for library in libraries])
        cluster.stop_agents()
    cluster.balancers = None


def one_address_outlasts_a_killed_a_frozen_and_a_cut_off_node(cluster, libraries):
    balancer = Balancer(cluster.urls)
    for fault, remedy in [("kill 0", "start 0"), ("pause 0", "resume 0"), ("partition 0", "heal")]:
        outlast(cluster, libraries, balancer, fault)
        cluster.stop_agents()
        cluster.console(remedy)
        cluster.heal()


def outlast(cluster, libraries, balancer, fault):
    """All clients begin on node 0, the readers with several pooled connections. That node stays in the balancer."""

    def begin(library):
        reader, watcher, holder = (cluster.agent(library, KVASIR_URL=balancer.url) for _ in range(3))
        reader("add", fault, times=6)
        watcher("get", fault)
        watcher.send("watch", fault, until="7")
        return reader, watcher, holder, holder("hold", "one", seconds=0)

    def read(agents):
        started = time.monotonic()
        assert all(agents[0]("get", fault)["values"] == ["6"] for _ in range(6))
        return round(time.monotonic() - started, 1)

    def finish(agents):
        reader, watcher, holder, first = agents
        spans = [first, holder.receive(), reader("hold", "one", seconds=0)]
        assert "lost" not in spans[1] and are_in_turn(spans), (reader.bucket, spans)
        reader("add", fault)
        assert watcher.receive()["seen"] == [["6"], ["7"]]

    balancer.urls = cluster.urls[:1]
    clients = in_parallel(begin, libraries)
    for reader, _, holder, _ in clients:
        holder.send("hold", "one", seconds=15, ttl=15)
        until(lambda reader=reader: reader("holder", "one")["name"])
    balancer.urls = cluster.urls
    cluster.console(fault)
    pauses = in_parallel(read, clients)
    print(f"  {fault}: reads resumed after {pauses} s")
    assert max(pauses) < 5
    in_parallel(finish, clients)


BALANCED = [all_scenarios_pass_behind_one_address, one_address_outlasts_a_killed_a_frozen_and_a_cut_off_node]
