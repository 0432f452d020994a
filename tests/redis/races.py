"""Clients that send commands on one key at the same moment must get the replies of some serial order, as from Redis.

The cluster must be healthy, so an error is a wrong outcome too. Each race runs with its clients spread over the nodes,
and again with all on one node.
"""

import argparse
import functools
import itertools
import sys
import time
import uuid

import redis

# No other test changes the settings of this database.
DATABASE = 2
LIMIT = 100
# Unlike INCR, this counts right only if the whole script is atomic.
INCREMENT = "local n = tonumber(redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n"


def together(clients, commands):
    """Sends each client's command before reading any reply."""
    for client, command in zip(clients, commands, strict=True):
        client.send_command(*command)
    return [client.read_response() for client in clients]


def everyone(clients, *command):
    return together(clients, [command] * len(clients))


def ask(client, *command):
    return everyone([client], *command)[0]


def prepare(clients, key, value):
    ask(clients[0], "SET", key, value)
    # A node that is still busy with the SET would put the commands that follow into one batch, where they do not race.
    everyone(clients, "GET", key)


# Each race plays one round on a new key, and returns what it saw and what it should have seen.


def set_nx(clients, key):
    replies = together(clients, [("SET", key, number, "NX") for number in range(len(clients))])
    winners = [str(number) for number, reply in enumerate(replies) if reply == "OK"]
    return winners, [ask(clients[0], "GET", key)]


def counts(command, *arguments):
    """Several turns, so that the key is both created and changed concurrently."""

    def race(clients, key):
        replies = [sorted(everyone(clients, command, key, *arguments)) for _ in range(5)]
        return sum(replies, []), list(range(1, 5 * len(clients) + 1))

    return race


def one_is_told_1(command, *arguments):
    def race(clients, key):
        return sorted(everyone(clients, command, key, *arguments)), [0, 0, 1]

    return race


def getdel(clients, key):
    prepare(clients, key, "ticket")
    return [reply for reply in everyone(clients, "GETDEL", key) if reply is not None], ["ticket"]


def delete(clients, key):
    prepare(clients, key, "ticket")
    return sorted(everyone(clients, "DEL", key)), [0, 0, 1]


def countdown(clients, key):
    prepare(clients, key, 3)
    return sorted(everyone(clients, "DECR", key)), [0, 1, 2]


def logout(clients, key):
    prepare(clients, key, "session")
    together(clients[:2], [("DEL", key), ("SET", key, "refreshed", "XX")])
    return ask(clients[2], "GET", key), None


def limiter(clients, key):
    admitted = 0
    for _ in range(3 * LIMIT // len(clients)):
        for client, count in zip(clients, everyone(clients, "INCR", key), strict=True):
            if count == 1:
                ask(client, "EXPIRE", key, 600)
            admitted += count <= LIMIT
    return (admitted, ask(clients[0], "TTL", key) > 0), (LIMIT, True)


def collectors(command, *arguments):
    """One client counts to 100 while two take out what has been counted."""

    def race(clients, key):
        take, taken = (command, key, *arguments), []
        for _ in range(100):
            taken += together(clients, [("INCR", key), take, take])[1:]
        taken.append(ask(clients[0], *take))
        return sum(int(amount or 0) for amount in taken), 100

    return race


def watch(clients, key):
    """All read the same number, so exactly one may write the next. The others try again."""
    waiting, winners = clients, []
    for _ in clients:
        everyone(waiting, "WATCH", key)
        numbers = everyone(waiting, "GET", key)
        everyone(waiting, "MULTI")
        together(waiting, [("SET", key, int(number or 0) + 1) for number in numbers])
        replies = everyone(waiting, "EXEC")
        winners.append(replies.count(["OK"]))
        waiting = [client for client, reply in zip(waiting, replies, strict=True) if reply is None]
    return (winners, ask(clients[0], "GET", key)), ([1, 1, 1], "3")


def script(clients, key):
    replies = [sorted(everyone(clients, "EVAL", INCREMENT, 1, key)) for _ in range(2)]
    return sum(replies, []), [1, 2, 3, 4, 5, 6]


# Name, race, clients, and rounds with --full.
RACES = [
    ("SET NX has one winner", set_nx, 3, 500),
    ("INCR repeats no reply", counts("INCR"), 3, 100),
    ("HINCRBY repeats no reply", counts("HINCRBY", "field", 1), 3, 100),
    ("RPUSH repeats no reply", counts("RPUSH", "element"), 3, 100),
    ("GETDEL gives a value to one client", getdel, 3, 500),
    ("a limit of 100, 3 clients", limiter, 3, 10),
    ("a limit of 100, 30 clients", limiter, 30, 30),
    ("a limit of 100, a burst of 300 clients", limiter, 300, 30),
    ("two collectors with GETDEL", collectors("GETDEL"), 3, 10),
    ("two collectors with GETSET", collectors("GETSET", 0), 3, 10),
    ("SADD tells one client 1", one_is_told_1("SADD", "member"), 3, 200),
    ("ZADD tells one client 1", one_is_told_1("ZADD", 1, "member"), 3, 200),
    ("HSET tells one client 1", one_is_told_1("HSET", "field", "value"), 3, 200),
    ("HSETNX tells one client 1", one_is_told_1("HSETNX", "field", "value"), 3, 200),
    ("DEL tells one client 1", delete, 3, 200),
    ("three DECR from 3", countdown, 3, 200),
    ("DEL against SET XX", logout, 3, 300),
    ("increments with WATCH", watch, 3, 100),
    ("increments by a script", script, 3, 200),
]


def play(race, ports, count, rounds):
    """Returns a description of each wrong round."""
    connect = functools.partial(redis.Connection, db=DATABASE, protocol=2, decode_responses=True, socket_timeout=30)
    clients = [connect(host="127.0.0.1", port=port) for port in itertools.islice(itertools.cycle(ports), count)]
    wrong = []
    try:
        for client in clients:
            client.connect()
        for _ in range(rounds):
            seen, expected = race(clients, f"race:{uuid.uuid4().hex}")
            if seen != expected:
                wrong.append(f"{seen}, expected {expected}")
            # So that no node is always the first to be asked.
            clients.append(clients.pop(0))
    except redis.RedisError as error:
        # Replies are left unread, so these connections cannot play on.
        wrong.insert(0, f"stopped by {type(error).__name__}: {error}")
    finally:
        for client in clients:
            client.disconnect()
    return wrong


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--full", action="store_true", help="ten times as many rounds")
    parser.add_argument("--only", default="", metavar="TEXT", help="only the races with this text in their name")
    parser.add_argument("ports", type=int, nargs="+", help="the Redis ports of the nodes")
    arguments = parser.parse_args()
    races = [race for race in RACES if arguments.only in race[0]]
    if not races:
        parser.error(f"no race has {arguments.only!r} in its name")
    failed = 0
    for name, race, count, rounds in races:
        rounds = rounds if arguments.full else rounds // 10
        for where, ports in (("all nodes", arguments.ports), ("one node", arguments.ports[:1])):
            began = time.monotonic()
            wrong = play(race, ports, count, rounds)
            example = f": {wrong[0]}" if wrong else ""
            print(f"{name:40} {where:10} {time.monotonic() - began:5.1f} s  {len(wrong)} of {rounds} wrong{example}", flush=True)
            failed += bool(wrong)
    if failed:
        sys.exit(f"{failed} of {2 * len(races)} races had wrong outcomes")


if __name__ == "__main__":
    main()
