"""Sends a request to one node after another, until one serves it or the deadline passes.

A request that certainly had no effect is always repeated. One with an unknown outcome is repeated
only if that is safe. The connections to a node that failed are closed, because its address may be
that of a load balancer, which chooses a node for each connection.

Nothing here does I/O. An operation is a generator that yields requests and pauses, so that the
blocking and the asyncio client share all logic.
"""

import os
import random
import re
import time
from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypedDict, TypeVar
from urllib.parse import urlencode
from urllib.request import getproxies, proxy_bypass

import httpx

from .arguments import check, seconds
from .errors import OWNERS_UNREACHABLE, ClosedError, KvasirError, UnavailableError, from_problem, is_transient


@dataclass(frozen=True)
class Attempt:
    request: httpx.Request
    node: int
    is_waiting: bool


T = TypeVar("T")
Operation = Generator[Attempt | float, Any, T]
"""Yields a request and receives its response or transport error, or yields seconds to sleep."""

NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError)
FIRST_BACKOFF, MAX_BACKOFF = 0.05, 1.0
NODE_TIMEOUT_MAX = 60.0
"""The longest that nodes accept by default."""
BALANCED_NODES = 3
"""A single address counts as this many nodes, since it may lead to another one each time."""
QUICK_RETRIES, QUICK_ATTEMPT = 4, 0.4
"""The number and timeout of a read's first retries at a single address, which may reach the same node again."""


class ClientOptions(TypedDict, total=False):
    """Files are read again when they change. None means that an option is not set."""

    token: str | None
    token_file: str | Path | None
    ca: str | Path | None
    cert: str | Path | None
    key: str | Path | None
    timeout: float
    """The deadline of a request, across all nodes. Default: 10."""
    attempt_timeout: float
    """How long one node may take. Default: 3."""


def from_environment(overrides: ClientOptions) -> tuple[str, ClientOptions]:
    """Reads the variables of the operator's connection Secret."""
    if not (urls := os.environ.get("KVASIR_URL")):
        raise ValueError("KVASIR_URL is not set: set it to the URLs of the nodes, separated by commas")
    check(overrides, set(ClientOptions.__annotations__))
    given = {name: value for name, value in overrides.items() if value is not None}
    names = ["ca", "cert", "key"] + ([] if given.keys() & {"token", "token_file"} else ["token", "token_file"])
    found: Any = {name: value for name in names if (value := os.environ.get(f"KVASIR_{name.upper()}"))}
    return urls, found | given


def describe(url: str) -> str:
    """Names what the URL does not show. A proxy's own URL may have a password."""
    parts, proxies = httpx.URL(url), getproxies()
    if (kind := parts.scheme if parts.scheme in proxies else "all") in proxies and not proxy_bypass(parts.netloc.decode()):
        return f"{url} (through the proxy in {kind.upper()}_PROXY, which NO_PROXY can bypass)"
    return url if re.search(r":[0-9]+(/|$)", url) else f"{url} (without a port; that of nodes is 8098)"


def duration(seconds: float) -> str:
    return f"{max(1, round(seconds * 1000))}ms"


def lacks_owners(response: httpx.Response) -> bool:
    return str(response.headers.get("x-kvasir-owners", "")).startswith("0/")


def problem_of(response: httpx.Response, url: str) -> dict[str, Any]:
    if response.headers.get("content-type", "").startswith("application/problem+json"):
        return dict(response.json())
    return {"detail": f"{response.reason_phrase} from a server that is not Kvasir, at {describe(url)}"}


@dataclass
class Call:
    method: str
    path: str
    query: Mapping[str, Any] = field(default_factory=dict)
    headers: Mapping[str, str | None] = field(default_factory=dict)
    body: bytes = b""
    is_write: bool = False
    is_repeatable: bool = True
    wait: float = 0
    """How long the node may wait for a change, on top of the timeouts."""


@dataclass
class Nodes:
    """The URLs, and the one to try first. It changes only when that node fails."""

    urls: list[str]
    current: int
    generations: list[int]
    """For each URL. Connections of an earlier generation are not reused."""

    def skip(self, index: int) -> None:
        self.current = (index + 1) % len(self.urls)

    def reset(self, index: int, generation: int) -> None:
        """Spares newer connections than the one that failed: they may lead to a node that works."""
        self.generations[index] = max(self.generations[index], generation + 1)

    def leave_current(self) -> None:
        self.generations[self.current] += 1
        self.skip(self.current)


@dataclass(frozen=True)
class Failover:
    nodes: Nodes
    options: ClientOptions
    timeout: float
    attempt_timeout: float

    @classmethod
    def create(cls, urls: str | Sequence[str], options: ClientOptions) -> Failover:
        check(options, set(ClientOptions.__annotations__))
        if not isinstance(options.get("token"), str | None):
            raise TypeError("token must be str: use token_file for one that changes")
        if not isinstance(urls, Iterable):
            raise TypeError(f"urls must be str or a list, not {type(urls).__name__}")
        scheme = "https://" if options.get("ca") is not None else "http://"
        names = [url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)]
        complete = [url if "://" in url else scheme + url for url in names if url]
        if not complete or not all(re.fullmatch(r"https?://[^@]+", url) for url in complete):
            raise ValueError("expected URLs such as https://node1:8098, without a user or password")
        nodes = Nodes(complete, random.randrange(len(complete)), [0] * len(complete))
        timeout, attempt_timeout = (
            # Sockets refuse an endless timeout.
            default if options.get(name) is None else min(seconds(options.get(name), name), 2e6)
            for name, default in [("timeout", 10), ("attempt_timeout", 3)]
        )
        return cls(nodes, options, timeout, attempt_timeout)

    def send(self, call: Call) -> Operation[httpx.Response]:
        """Returns a response below 400 or a key's 404, and raises all others."""
        deadline, count = time.monotonic() + self.timeout + call.wait, len(self.nodes.urls)
        first, attempts, untrusted, backoff = self.nodes.current, 0, 0, FIRST_BACKOFF
        may_be_stored, ownerless, refusal, cause, code = False, None, None, "no time was left", None
        choices = count if count > 1 else BALANCED_NODES
        while (left := deadline - time.monotonic()) > 0:
            index = (first + attempts) % count
            url, generation, is_busy = self.nodes.urls[index], self.nodes.generations[index], False
            is_quick = call.method == "GET" and count == 1 and 0 < attempts <= QUICK_RETRIES
            limit = min(left, self.attempt_timeout, QUICK_ATTEMPT if is_quick else left)
            # A retry does not wait, because it could spend that time on a frozen node.
            wait = 0 if attempts else call.wait
            try:
                response: httpx.Response = yield Attempt(self._request(call, url, limit, wait, may_be_stored), index, wait > 0)
            except (httpx.LocalProtocolError, httpx.InvalidURL) as error:
                raise ValueError(f"the request is invalid: {error}") from error
            except ClosedError:
                raise ClosedError(may_be_stored=may_be_stored) from None
            except httpx.TransportError as error:
                cause, code = f"{describe(url)}: {str(error) or type(error).__name__}", None
                untrusted += "CERTIFICATE_VERIFY_FAILED" in cause
                may_be_stored |= call.is_write and not isinstance(error, NOT_SENT)
            else:
                problem = problem_of(response, url) if response.status_code >= 400 else None
                if problem is None or problem.get("code") == "not_found":
                    if call.is_write or not lacks_owners(response):
                        return response
                    ownerless = response
                elif problem.get("code") == OWNERS_UNREACHABLE:
                    refusal = problem
                elif is_transient(response.status_code):
                    cause, code = f"{url}: {problem.get('detail')}", problem.get("code")
                    is_unknown = code in (None, "internal", "deadline") and response.status_code != 429
                    may_be_stored |= call.is_write and problem.get("may_be_stored", is_unknown)
                    # New connections would add to its load.
                    is_busy = response.status_code == 429 or code in ("overloaded", "restoring")
                # A list may name one port with both schemes, since its TLS level can change.
                elif problem.get("code") != "tls_required" or not any(one.startswith("https") for one in self.nodes.urls):
                    raise from_problem(response.status_code, problem, may_be_stored)
            attempts += 1
            self.nodes.skip(index)
            if not is_busy:
                self.nodes.reset(index, generation)
            if may_be_stored and not call.is_repeatable:
                break
            # Each node was tried, since another may be on the owners' side of a partition.
            if attempts % choices == 0 and (ownerless is not None or refusal):
                break
            if untrusted == attempts == choices:
                raise KvasirError(f"no node has a trusted certificate; check KVASIR_CA: {cause}")
            if attempts % count == 0:
                yield max(0, min(random.uniform(backoff / 2, backoff), deadline - time.monotonic()))
                backoff = FIRST_BACKOFF if is_quick else min(2 * backoff, MAX_BACKOFF)
        if ownerless is not None:
            return ownerless
        if refusal:
            raise from_problem(503, refusal, may_be_stored)
        raise UnavailableError(f"no node served the request: {cause}", code, may_be_stored)

    def _request(self, call: Call, url: str, limit: float, wait: float, is_repeat: bool) -> httpx.Request:
        query = {name: str(value).lower() if isinstance(value, bool) else value for name, value in call.query.items()}
        if not call.path.startswith("/v1/buckets"):
            # The node gives up first, because its error says whether the write may be stored.
            query["timeout"] = duration(min(0.8 * limit, NODE_TIMEOUT_MAX))
        if call.wait:
            query["wait"] = duration(wait)
        headers = {name: value for name, value in call.headers.items() if value is not None}
        if is_repeat and call.method != "DELETE":
            headers["x-kvasir-repeats"] = "true"
        if token := self._token(is_repeat):
            headers["authorization"] = f"Bearer {token}"
        timeout = httpx.Timeout(limit + wait, connect=limit)
        target = f"{url}{call.path}?{urlencode({name: value for name, value in query.items() if value is not None})}"
        return httpx.Request(call.method, target, headers=headers, content=call.body, extensions={"timeout": timeout.as_dict()})

    def _token(self, may_be_stored: bool) -> str:
        file = self.options.get("token_file")
        try:
            token = (Path(file).read_text(encoding="utf-8-sig") if file else self.options.get("token") or "").strip()
        except OSError as error:
            raise KvasirError(f"the token file cannot be read: {error}", None, may_be_stored) from error
        # httpx would quote the token in its error.
        if not re.fullmatch(r"[!-~]*", token):
            raise KvasirError("the token must be one word of printable ASCII", None, may_be_stored)
        return token
