"""The operations on keys, as requests of the HTTP API."""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote

import httpx

from .errors import KvasirError, NoOwnerError, UnavailableError, from_problem
from .failover import MAX_BACKOFF, Call, Failover, Operation, duration, lacks_owners
from .model import BatchItem, BatchResult, Change, Data, Entry, Merge, Value, WriteResult, as_bytes

Options = Mapping[str, Any]
READ, WRITE = {"r", "sloppy"}, {"w", "sloppy", "durability"}
VALUE, CONDITION = {"ttl", "content_type"}, {"context", "if_match"}
WATCH_WAIT, WATCH_REFUSALS_MAX = 20.0, 4
NO_OWNER = "no owner of the key responded, so it may exist: try again when nodes are back"


def path(*segments: Data) -> str:
    # Dots are escaped too, since `..` would be resolved as a path.
    return "".join("/" + quote(segment, safe="").replace(".", "%2E") for segment in segments)


def pick(options: Options, names: set[str]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name in names}


def check(options: Options, known: set[str]) -> None:
    """Rejects a misspelt option, which could turn a conditional write into a blind one."""
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}: expected one of {', '.join(sorted(known))}")
    if "if_match" in options and not options["if_match"]:
        raise ValueError("if_match is empty: use if_absent=True to write a key that is missing")


def is_conditional(options: Options) -> bool:
    """Such a write is never repeated, since it would fail on its own first attempt. Nor is a delete,
    which could remove what others have written since."""
    return bool(options.get("if_match") or options.get("if_absent"))


def check_delete(options: Options) -> None:
    if "context" in options and not options["context"]:
        raise ValueError("context is empty, so the read found nothing to delete: omit it to delete any value")


def missed_owners(delete: Options, acks: object) -> bool:
    """Without a context, a delete removes only what it finds, so values on other nodes may survive it."""
    return not delete.get("context") and str(acks).startswith("owners=;")


def unexpected(response: httpx.Response) -> KvasirError:
    return KvasirError(f"unexpected response {response.status_code}: check that the URL is that of Kvasir")


def json_of(response: httpx.Response) -> Any:
    if not response.headers.get("content-type", "").startswith("application/json"):
        raise unexpected(response)
    return response.json()


def entry_of(response: httpx.Response) -> Entry:
    if response.status_code == 404 and lacks_owners(response):
        raise NoOwnerError(NO_OWNER)
    siblings: Iterable[Value] = ()
    if response.status_code == 300:
        siblings = map(Value.from_json, response.json())
    elif response.status_code == 200:
        siblings = [Value(response.content, response.headers.get("content-type"))]
    elif response.status_code != 404:
        raise unexpected(response)
    headers = response.headers
    return Entry(tuple(siblings), headers.get("x-kvasir-context"), headers.get("etag"), not lacks_owners(response))


def get(failover: Failover, bucket: str, key: Data, options: Options) -> Operation[Entry]:
    check(options, READ)
    return entry_of((yield from failover.send(Call("GET", "/v1/kv" + path(bucket, key), options))))


def write(failover: Failover, bucket: str, key: Data, value: Data | None, options: Options) -> Operation[WriteResult]:
    """Puts `value`, or deletes the key if it is None."""
    check(options, WRITE | CONDITION | (set() if value is None else VALUE | {"if_absent"}))
    if value is None:
        check_delete(options)
    query = pick(options, WRITE) | {"ttl": None if options.get("ttl") is None else duration(options["ttl"])}
    headers = {
        "x-kvasir-context": options.get("context"),
        "content-type": options.get("content_type"),
        "if-match": options.get("if_match"),
        "if-none-match": "*" if options.get("if_absent") else None,
    }
    is_repeatable = value is not None and not is_conditional(options)
    method, body = ("DELETE", b"") if value is None else ("PUT", as_bytes(value))
    response = yield from failover.send(Call(method, "/v1/kv" + path(bucket, key), query, headers, body, True, is_repeatable))
    if response.status_code != 204:
        raise unexpected(response)
    if value is None and missed_owners(options, response.headers.get("x-kvasir-acks")):
        raise NoOwnerError(NO_OWNER, None, True)
    return WriteResult(response.headers.get("x-kvasir-context"), response.headers.get("etag"))


def put(failover: Failover, bucket: str, key: Data, value: Data, options: Options) -> Operation[WriteResult]:
    if not isinstance(value, str | bytes):
        raise TypeError(f"a value must be str or bytes, not {type(value).__name__}")
    return write(failover, bucket, key, value, options)


def update(failover: Failover, bucket: str, key: Data, change: Change, merge: Merge | None, options: Options) -> Operation[bytes]:
    check(options, READ | WRITE | VALUE)
    entry = yield from get(failover, bucket, key, pick(options, READ))
    value = change(entry.merged(merge))
    inherited = {"context": entry.context, "content_type": entry.siblings[0].content_type if entry.siblings else None}
    yield from put(failover, bucket, key, value, inherited | pick(options, WRITE | VALUE))
    return as_bytes(value)


def batch(failover: Failover, items: Iterable[BatchItem], options: Options) -> Operation[list[BatchResult]]:
    check(options, READ | WRITE)
    if not (items := list(items)):
        return []
    is_write = any(item["op"] != "get" for item in items)
    is_repeatable = not any(item["op"] == "delete" or is_conditional(item) for item in items)
    body, headers = json.dumps(list(map(item_json, items))).encode(), {"content-type": "application/json"}
    response = yield from failover.send(Call("POST", "/v1/batch", options, headers, body, is_write, is_repeatable))
    was_repeated = "x-kvasir-repeats" in response.request.headers
    results = [batch_result(item, result, was_repeated) for item, result in zip(items, json_of(response), strict=True)]
    if any(isinstance(result.error, UnavailableError) for result in results):
        failover.nodes.skip(failover.nodes.current)
    return results


def item_json(item: Options) -> dict[str, Any]:
    check(item, set(BatchItem.__annotations__))
    if item["op"] == "delete":
        check_delete(item)
    fields = {name: value for name, value in item.items() if value is not None}
    if fields.pop("if_absent", False):
        fields["if_none_match"] = "*"
    for name in fields.keys() & {"key", "value"}:
        fields[f"{name}_b64"] = b64encode(as_bytes(fields.pop(name))).decode()
    return fields | ({"ttl": duration(fields["ttl"])} if "ttl" in fields else {})


def batch_result(item: Options, result: dict[str, Any], was_repeated: bool) -> BatchResult:
    if item["op"] == "delete" and missed_owners(item, result.get("acks")):
        return BatchResult(None, NoOwnerError(NO_OWNER, None, True))
    reached_owner = not str(result.get("owners", "")).startswith("0/")
    if result["status"] == 404 and not reached_owner:
        return BatchResult(None, NoOwnerError(NO_OWNER))
    if result["status"] >= 400 and result["status"] != 404:
        return BatchResult(None, from_problem(result["status"], result, was_repeated and item["op"] != "get"))
    siblings = tuple(map(Value.from_json, result.get("siblings", ())))
    return BatchResult(Entry(siblings, result.get("context"), result.get("etag"), reached_owner), None)


def page(
    failover: Failover, bucket: str, prefix: Data, cursor: str | None, options: Options
) -> Operation[tuple[list[bytes], str | None]]:
    """Returns one page of keys, and the cursor of the next."""
    check(options, READ)
    query = {**options, "prefix": prefix or None, "cursor": cursor}
    found = json_of((yield from failover.send(Call("GET", "/v1/kv" + path(bucket), query))))
    if found["owners"] == 0:
        raise NoOwnerError("the listing reached no owner of some keys: try again when nodes are back")
    return [b64decode(row["key_b64"]) if "key_b64" in row else row["key"].encode() for row in found["keys"]], found["next"]


def poll(failover: Failover, bucket: str, key: Data, last: Entry, wait: float, options: Options) -> Operation[Entry | None]:
    """Returns the key once it differs from `last`, or None after `wait`."""
    headers = {"x-kvasir-context": last.context, "if-none-match": last.etag}
    try:
        response = yield from failover.send(Call("GET", "/v1/kv" + path(bucket, key), options, headers, wait=wait))
    except KvasirError as error:
        if error.code != "bad_context":
            raise
        # The cluster was restored from a backup.
        return (yield from get(failover, bucket, key, options))
    if response.status_code != 304:
        return entry_of(response)
    # Another node may be on the side of a partition where the key is written.
    reached, owners = map(int, response.headers.get("x-kvasir-owners", "1/1").split("/"))
    if reached <= owners // 2:
        failover.nodes.skip(failover.nodes.current)
    return None


def next_state(failover: Failover, bucket: str, key: Data, last: Entry | None, options: Options) -> Operation[Entry]:
    """Returns the next state of a watched key, however long the cluster is unavailable."""
    refusals = 0
    while True:
        try:
            if last is None:
                return (yield from get(failover, bucket, key, options))
            if entry := (yield from poll(failover, bucket, key, last, WATCH_WAIT, options)):
                return entry
            refusals = 0
        except KvasirError as error:
            # The token may be rotating, and the wait began with the old one.
            refusals += not isinstance(error, UnavailableError)
            if refusals > (WATCH_REFUSALS_MAX if last else 0):
                raise
            yield MAX_BACKOFF
