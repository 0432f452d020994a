"""The limiter of LiteLLM's proxy, one per node: 120 requests against a limit of 10 a minute. Arguments: the ports."""

import asyncio
import os
import sys

# Otherwise importing LiteLLM downloads a price list.
os.environ["LITELLM_LOCAL_MODEL_COST_MAP"] = "True"

from litellm.caching.caching import DualCache, RedisCache  # noqa: E402
from litellm.proxy.hooks.parallel_request_limiter_v3 import ParallelRequestLimiterHook, should_rate_limit  # noqa: E402
from litellm.proxy.utils import InternalUsageCache  # noqa: E402


async def is_admitted(limiter, key):
    limit = {"key": "api_key", "value": key, "rate_limit": {"requests_per_unit": 10, "window_size": 60}}
    return (await should_rate_limit(limiter, [limit]))["overall_code"] == "OK"


async def main(ports):
    caches = [DualCache(redis_cache=RedisCache(host="127.0.0.1", port=int(port))) for port in ports]
    # The defaults of two settings, which the limiter would otherwise read from a running proxy.
    defaults = {"fail_closed_resolver": lambda: False, "force_hash_tag_grouping_resolver": lambda: False}
    limiters = [ParallelRequestLimiterHook(InternalUsageCache(cache), **defaults) for cache in caches]
    in_turn = sum([await is_admitted(limiters[turn % 3], "alice") for turn in range(60)])
    at_once = sum(await asyncio.gather(*(is_admitted(limiters[turn % 3], "bob") for turn in range(60))))
    assert (in_turn, at_once) == (10, 10), f"a limit of 10 admitted {in_turn} requests in turn, and {at_once} at once"


asyncio.run(main(sys.argv[1:]))
