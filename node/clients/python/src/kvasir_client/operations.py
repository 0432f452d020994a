"""The operations on keys, as requests of the HTTP API."""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple
from urllib.parse import quote

import httpx

from .arguments import as_bytes, check, check_delete
from .errors import ClosedError, KvasirError, NoOwnerError, UnavailableError, from_problem
from .failover import MAX_BACKOFF, Call, Failover, Operation, duration, lacks_owners
from .model import BatchItem, BatchResult, Data, Entry, Value, WriteResult

Options = Mapping[str, Any]
READ, WRITE = {"r", "sloppy"}, {"w", "sloppy", "durability"}
VALUE, CONDITION = {"ttl", "content_type"}, {"context", "if_match"}
WATCH_WAIT = 20.0
MINORITY_WAIT = 1.0
"""The wait after leaving a node that lacks most owners, since the next may lack them too."""
WATCH_REFUSALS_MAX = 4
"""A running watch retries a refusal once a second, this many times."""
ROTATION_REFUSALS_MAX = 300
"""The same while its credentials may be rotating. A mounted Secret can take minutes to follow."""
EPOCH, MILLISECOND = datetime.fromtimestamp(0, UTC), timedelta(milliseconds=1)
NO_OWNER = "too few owners responded, so keys may exist: try again when nodes are back"


class Settings(NamedTuple):
    """The bucket settings on which the safety of updates and locks depends."""

    keeps_siblings: bool
    is_atomic: bool


def path(*segments: Data) -> str:
    # Dots are escaped too, since `..` would be resolved as a path.
    return "".join("/" + quote(as_bytes(segment, "a bucket or key"), safe="").replace(".", "%2E") for segment in segments)


def pick(options: Options, names: set[str]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name in names}


def is_conditional(options: Options) -> bool:
    """Such a write is never repeated, since it would fail on its own first attempt. Nor is a delete,
    which could remove what others have written since."""
    return bool(options.get("if_match") or options.get("if_absent"))


def missed_owners(delete: Options, acks: object) -> bool:
    """Without a context, a delete removes only what it finds, so values on other nodes may survive it."""
    return not delete.get("context") and str(acks).startswith("owners=;")


def unexpected(response: httpx.Response) -> KvasirError:
    return KvasirError(f"unexpected response {response.status_code}: check that the URL is that of Kvasir")


def json_of(response: httpx.Response) -> Any:
    if not response.headers.get("content-type", "").startswith("application/json"):
        raise unexpected(response)
    return response.json()


def is_unconfirmed(agreed: str | None, owners: str | None, options: Options) -> bool:
    """Whether a 404 with these counts, such as `2/3`, fails to show that the key is missing. Nodes send one if the
    request was sloppy, and before 0.10 in any case. Replicas that agreed but are no owners are fallback replicas."""
    if not (agreed and owners):
        return False
    agreed_count, owner_count = (int(text.split("/")[0]) for text in (agreed, owners))
    return owner_count == 0 or (agreed_count > owner_count and not options.get("sloppy"))


def entry_of(response: httpx.Response, options: Options) -> Entry:
    entry, headers, reached_owner = Entry(()), response.headers, not lacks_owners(response)
    if response.status_code == 404 and is_unconfirmed(headers.get("x-kvasir-replicas"), headers.get("x-kvasir-owners"), options):
        raise NoOwnerError(NO_OWNER)
    if response.status_code == 300:
        entry = listed_entry(response.json())
    elif response.status_code == 200:
        entry = Entry((Value(response.content, headers.get("content-type")),), expires=expiry_of(headers))
    elif response.status_code != 404:
        raise unexpected(response)
    return replace(entry, context=headers.get("x-kvasir-context"), etag=headers.get("etag"), reached_owner=reached_owner)


def listed_entry(siblings: list[dict[str, Any]]) -> Entry:
    expiries = [sibling.get("expires", "") for sibling in siblings]
    expires = max(map(datetime.fromisoformat, expiries), default=None) if all(expiries) else None
    return Entry(tuple(map(Value.from_json, siblings)), expires=expires)


def expiry_of(headers: httpx.Headers) -> datetime | None:
    if "x-kvasir-ttl" not in headers:
        return None
    try:
        return EPOCH + int(headers["x-kvasir-expires-ms"]) * MILLISECOND
    except KeyError:
        raise KvasirError("the node sent a TTL without its end: upgrade it to 0.9") from None
    except OverflowError:
        return datetime.max.replace(tzinfo=UTC)


def read(failover: Failover, bucket: str, key: Data, options: Options) -> Operation[httpx.Response]:
    return failover.send(Call("GET", "/v1/kv" + path(bucket, key), pick(options, READ)))


def get(failover: Failover, bucket: str, key: Data, options: Options) -> Operation[Entry]:
    check(options, READ)
    return entry_of((yield from read(failover, bucket, key, options)), options)


def settings(failover: Failover, bucket: str, response: httpx.Response | None = None) -> Operation[Settings]:
    """Takes the settings from the response to a read. Asks for them without one, or if it is from a node before 0.10."""
    if response is not None and "x-kvasir-mode" in response.headers:
        found = {name: response.headers.get(f"x-kvasir-{name}") for name in ("mode", "atomic")}
    else:
        found = json_of((yield from failover.send(Call("GET", "/v1/buckets" + path(bucket)))))["settings"]
    return Settings(found.get("mode") == "siblings", found.get("atomic", "off") != "off")


def write(failover: Failover, bucket: str, key: Data, value: Data | None, options: Options) -> Operation[WriteResult]:
    """Puts `value`, or deletes the key if it is None."""
    query = pick(options, WRITE | {"expires_ms"}) | {"ttl": None if options.get("ttl") is None else duration(options["ttl"])}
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
    fence = response.headers.get("x-kvasir-fence")
    return WriteResult(response.headers.get("x-kvasir-context"), response.headers.get("etag"), int(fence) if fence else None)


def put(failover: Failover, bucket: str, key: Data, value: Data, options: Options) -> Operation[WriteResult]:
    check(options, WRITE | CONDITION | VALUE | {"if_absent"})
    return write(failover, bucket, key, as_bytes(value), options)


def delete(failover: Failover, bucket: str, key: Data, options: Options) -> Operation[WriteResult]:
    check(options, WRITE | CONDITION)
    check_delete(options)
    return write(failover, bucket, key, None, options)


def batch(failover: Failover, items: Iterable[BatchItem], options: Options) -> Operation[list[BatchResult]]:
    check(options, READ | WRITE)
    if not (items := list(items)):
        return []
    is_write = any(item["op"] != "get" for item in items)
    is_repeatable = not any(item["op"] == "delete" or is_conditional(item) for item in items)
    body, headers = json.dumps(list(map(item_json, items))).encode(), {"content-type": "application/json"}
    response = yield from failover.send(Call("POST", "/v1/batch", options, headers, body, is_write, is_repeatable))
    was_repeated = "x-kvasir-repeats" in response.request.headers
    results = [batch_result(item, result, was_repeated, options) for item, result in zip(items, json_of(response), strict=True)]
    if any(isinstance(result.error, UnavailableError) for result in results):
        failover.nodes.leave_current()
    return results


def item_json(item: Options) -> dict[str, Any]:
    check(item, set(BatchItem.__annotations__))
    if item["op"] == "delete":
        check_delete(item)
    fields = {name: value for name, value in item.items() if value is not None}
    if fields.pop("if_absent", False):
        fields["if_none_match"] = "*"
    for name in fields.keys() & {"key", "value"}:
        fields[f"{name}_b64"] = b64encode(as_bytes(fields.pop(name), f"a {name}")).decode()
    return fields | ({"ttl": duration(fields["ttl"])} if "ttl" in fields else {})


def batch_result(item: Options, result: dict[str, Any], was_repeated: bool, options: Options) -> BatchResult:
    if item["op"] == "delete" and missed_owners(item, result.get("acks")):
        return BatchResult(None, NoOwnerError(NO_OWNER, None, True))
    reached_owner = not str(result.get("owners", "")).startswith("0/")
    if result["status"] == 404 and is_unconfirmed(result.get("replicas"), result.get("owners"), options):
        return BatchResult(None, NoOwnerError(NO_OWNER))
    if result["status"] >= 400 and result["status"] != 404:
        return BatchResult(None, from_problem(result["status"], result, was_repeated and item["op"] != "get"))
    entry = listed_entry(result.get("siblings", []))
    return BatchResult(replace(entry, context=result.get("context"), etag=result.get("etag"), reached_owner=reached_owner), None)


def page(
    failover: Failover, bucket: str, prefix: Data, cursor: str | None, has_values: bool, options: Options
) -> Operation[tuple[list[tuple[bytes, Entry]], str | None]]:
    """Returns one page of keys, and the cursor of the next."""
    check(options, READ)
    # The node would list all buckets.
    if not bucket:
        raise ValueError("the bucket name is empty")
    prefix = b"" if prefix is None else as_bytes(prefix, "a prefix")
    query = {**options, "prefix": prefix or None, "cursor": cursor, "values": has_values or None}
    found = json_of((yield from failover.send(Call("GET", "/v1/kv" + path(bucket), query))))
    # Nodes before 0.10 count fallback replicas without being asked to.
    if found["owners"] == 0 or (found["standins"] and not options.get("sloppy")):
        raise NoOwnerError(NO_OWNER)
    return [(listed_key(row), listed_entry(row.get("values", []))) for row in found["keys"]], found["next"]


def listed_key(row: dict[str, str]) -> bytes:
    return b64decode(row["key_b64"]) if "key_b64" in row else row["key"].encode()


def poll(failover: Failover, bucket: str, key: Data, last: Entry, wait: float, options: Options) -> Operation[Entry | float]:
    """Returns the key once it differs from `last`. After `wait` or a failover, returns how long to wait next."""
    headers = {"x-kvasir-context": last.context, "if-none-match": last.etag}
    try:
        response = yield from failover.send(Call("GET", "/v1/kv" + path(bucket, key), options, headers, wait=wait))
    except KvasirError as error:
        if error.code != "bad_context":
            raise
        # The cluster was restored from a backup.
        return (yield from get(failover, bucket, key, options))
    if response.status_code != 304:
        return entry_of(response, options)
    # Another node may be on the side of a partition where the key is written.
    reached, owners = map(int, response.headers.get("x-kvasir-owners", "1/1").split("/"))
    if reached <= owners // 2:
        failover.nodes.leave_current()
        return MINORITY_WAIT
    return WATCH_WAIT


def next_state(failover: Failover, bucket: str, key: Data, last: Entry | None, options: Options) -> Operation[Entry | None]:
    """Returns the next state of a watched key, however long the cluster is unavailable, or None once the client is closed."""
    refusals, wait = 0, WATCH_WAIT
    while True:
        try:
            if last is None:
                return (yield from get(failover, bucket, key, options))
            if isinstance(polled := (yield from poll(failover, bucket, key, last, wait, options)), Entry):
                return polled
            refusals, wait = 0, polled
        except ClosedError:
            if last is None:
                raise
            return None
        except UnavailableError:
            yield MAX_BACKOFF
        except KvasirError as error:
            # An unreadable token file and an untrusted certificate have no code.
            codes = (None, "token_required", "token_refused") if failover.options.get("token_file") else (None,)
            refusals += 1
            if last is None or refusals > (ROTATION_REFUSALS_MAX if error.code in codes else WATCH_REFUSALS_MAX):
                raise
            yield MAX_BACKOFF
