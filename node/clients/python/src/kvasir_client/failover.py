"""Sends a request to one node after another, until one serves it or the deadline passes.

A request that certainly had no effect is always repeated. One with an unknown outcome is repeated
only if that is safe.

Nothing here does I/O. An operation is a generator that yields requests and pauses, so that the
blocking and the asyncio client share all logic.
"""

import os
import random
import re
import ssl
import time
from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypedDict, TypeVar
from urllib.parse import urlencode

import httpx

from .errors import KvasirError, UnavailableError, from_problem, is_transient

T = TypeVar("T")
Operation = Generator[httpx.Request | float, Any, T]
"""Yields a request and receives its response or transport error, or yields seconds to sleep."""

NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
FIRST_BACKOFF, MAX_BACKOFF = 0.05, 1.0
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=20)
"""Each watch holds a connection, and must not starve other requests."""


class ClientOptions(TypedDict, total=False):
    token: str
    token_file: str | Path
    """Read before each request, so that the token can rotate."""
    ca: str | Path
    cert: str | Path
    key: str | Path
    timeout: float
    """The deadline of a request, across all nodes. Default: 10."""
    attempt_timeout: float
    """How long one node may take. Default: 3."""


def from_environment(overrides: ClientOptions) -> tuple[str, ClientOptions]:
    """Reads the variables of the operator's connection Secret."""
    if not (urls := os.environ.get("KVASIR_URL")):
        raise ValueError("KVASIR_URL is not set: set it to the URLs of the nodes, separated by commas")
    names = ["ca", "cert", "key"] + ([] if overrides.keys() & {"token", "token_file"} else ["token", "token_file"])
    found: Any = {name: value for name in names if (value := os.environ.get(f"KVASIR_{name.upper()}"))}
    return urls, found | overrides


def tls_context(options: ClientOptions) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=options.get("ca"))
    if "cert" in options:
        context.load_cert_chain(options["cert"], options.get("key"))
    return context


def duration(seconds: float) -> str:
    return f"{max(1, round(seconds * 1000))}ms"


def lacks_owners(response: httpx.Response) -> bool:
    return str(response.headers.get("x-kvasir-owners", "")).startswith("0/")


def problem_of(response: httpx.Response) -> dict[str, Any]:
    if response.headers.get("content-type", "").startswith("application/problem+json"):
        return dict(response.json())
    return {"detail": f"{response.reason_phrase} from a server that is not Kvasir, such as a proxy"}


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

    def skip(self, index: int) -> None:
        self.current = (index + 1) % len(self.urls)


@dataclass(frozen=True)
class Failover:
    nodes: Nodes
    options: ClientOptions
    timeout: float
    attempt_timeout: float

    @classmethod
    def create(cls, urls: str | Sequence[str], options: ClientOptions) -> "Failover":
        scheme = "https://" if "ca" in options else "http://"
        names = [url.strip().rstrip("/") for url in (urls.split(",") if isinstance(urls, str) else urls)]
        complete = [url if "://" in url else scheme + url for url in names if url]
        if not complete or not all(re.fullmatch(r"https?://[^@]+", url) for url in complete):
            raise ValueError("expected URLs such as https://node1:8098, without a user or password")
        nodes = Nodes(complete, random.randrange(len(complete)))
        return cls(nodes, options, options.get("timeout", 10), options.get("attempt_timeout", 3))

    def send(self, call: Call) -> Operation[httpx.Response]:
        """Returns a response below 400 or a key's 404, and raises all others."""
        deadline, count = time.monotonic() + self.timeout + call.wait, len(self.nodes.urls)
        first, attempts, untrusted, backoff = self.nodes.current, 0, 0, FIRST_BACKOFF
        may_be_stored, ownerless, cause, code = False, None, "no time was left", None
        while (left := deadline - time.monotonic()) > 0:
            index = (first + attempts) % count
            url = self.nodes.urls[index]
            try:
                response: httpx.Response = yield self._request(call, url, left, may_be_stored)
            except (httpx.LocalProtocolError, httpx.InvalidURL) as error:
                raise ValueError(f"the request is invalid: {error}") from error
            except httpx.TransportError as error:
                cause, code = f"{url}: {str(error) or type(error).__name__}", None
                untrusted += "CERTIFICATE_VERIFY_FAILED" in cause
                may_be_stored |= call.is_write and not isinstance(error, NOT_SENT)
            else:
                problem = problem_of(response) if response.status_code >= 400 else None
                if problem is None or problem.get("code") == "not_found":
                    if call.is_write or not lacks_owners(response):
                        return response
                    ownerless = response
                elif is_transient(response.status_code):
                    cause, code = f"{url}: {problem.get('detail')}", problem.get("code")
                    is_unknown = code in (None, "internal", "deadline") and response.status_code != 429
                    may_be_stored |= call.is_write and problem.get("may_be_stored", is_unknown)
                else:
                    raise from_problem(response.status_code, problem, may_be_stored)
            attempts += 1
            self.nodes.skip(index)
            if may_be_stored and not call.is_repeatable:
                break
            if attempts % count == 0:
                if ownerless is not None:
                    break
                if untrusted == attempts:
                    raise KvasirError(f"no node has a trusted certificate; check KVASIR_CA: {cause}")
                yield max(0, min(random.uniform(backoff / 2, backoff), deadline - time.monotonic()))
                backoff = min(2 * backoff, MAX_BACKOFF)
        if ownerless is not None:
            return ownerless
        raise UnavailableError(f"no node served the request: {cause}", code, may_be_stored)

    def _request(self, call: Call, url: str, left: float, is_repeat: bool) -> httpx.Request:
        query = {name: str(value).lower() if isinstance(value, bool) else value for name, value in call.query.items()}
        if not call.path.startswith("/v1/buckets"):
            # The node gives up first, because its error says whether the write may be stored.
            query["timeout"] = duration(0.8 * min(left, self.attempt_timeout))
        if call.wait:
            query["wait"] = duration(min(call.wait, left - self.attempt_timeout))
        headers = {name: value for name, value in call.headers.items() if value is not None}
        if is_repeat and call.method != "DELETE":
            headers["x-kvasir-repeats"] = "true"
        if token := self._token(is_repeat):
            headers["authorization"] = f"Bearer {token}"
        timeout = httpx.Timeout(min(left, self.attempt_timeout + call.wait), connect=min(left, self.attempt_timeout))
        target = f"{url}{call.path}?{urlencode({name: value for name, value in query.items() if value is not None})}"
        return httpx.Request(call.method, target, headers=headers, content=call.body, extensions={"timeout": timeout.as_dict()})

    def _token(self, may_be_stored: bool) -> str:
        file = self.options.get("token_file")
        try:
            token = (Path(file).read_text(encoding="utf-8-sig") if file else self.options.get("token", "")).strip()
        except OSError as error:
            raise KvasirError(f"the token file cannot be read: {error}", None, may_be_stored) from error
        # httpx would quote the token in its error.
        if not re.fullmatch(r"[!-~]*", token):
            raise KvasirError("the token must be one word of printable ASCII", None, may_be_stored)
        return token
