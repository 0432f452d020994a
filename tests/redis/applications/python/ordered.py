"""Libraries that keep a list or a sorted set, with concurrent clients on all nodes. Arguments: a function, the ports."""

import queue
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import redis

ran = queue.SimpleQueue()


def concurrently(action, times):
    with ThreadPoolExecutor(30) as threads:
        return list(threads.map(action, range(times)))


def moving_window(urls):
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import MovingWindowRateLimiter

    limiters = [MovingWindowRateLimiter(storage_from_string(url)) for url in urls]
    hourly, brief = parse("100/hour"), parse("2 per 4 seconds")
    admitted = sum(concurrently(lambda turn: limiters[turn % 3].hit(hourly, "user"), 300))
    assert admitted == 100, f"a limit of 100 admitted {admitted}"
    assert [limiter.get_window_stats(hourly, "user").remaining for limiter in limiters] == [0, 0, 0]
    limiters[0].clear(hourly, "user")
    assert limiters[1].hit(hourly, "user", cost=30) and limiters[2].get_window_stats(hourly, "user").remaining == 70
    # The first request leaves the window while the second is still in it.
    assert limiters[0].hit(brief, "user")
    time.sleep(2)
    assert [limiter.hit(brief, "user") for limiter in limiters[1:]] == [True, False]
    time.sleep(2.1)
    assert [limiter.hit(brief, "user") for limiter in limiters[:2]] == [True, False], "the window did not move"


def sliding_window(urls):
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import SlidingWindowCounterRateLimiter

    limiters, daily = [SlidingWindowCounterRateLimiter(storage_from_string(url)) for url in urls], parse("100/day")
    admitted = sum(concurrently(lambda turn: limiters[turn % 3].hit(daily, "user"), 300))
    assert admitted == 100, f"a limit of 100 admitted {admitted}"


def pyrate_limiter(urls):
    from pyrate_limiter import Duration, Limiter, Rate, RedisBucket

    def admitted(requests):
        def send(thread):
            return sum(limiters[thread].try_acquire("user", blocking=False) for _ in range(requests // 20))

        return sum(concurrently(send, 20))

    # One for each thread, because a limiter refuses a request while it is busy with another.
    buckets = [RedisBucket.init([Rate(100, Duration.HOUR)], redis.from_url(urls[n % 3]), "requests") for n in range(20)]
    limiters = [Limiter(bucket) for bucket in buckets]
    # In two waves, because a request does not count those with a later timestamp that overtook it, on Redis too.
    waves = admitted(100), admitted(200)
    assert waves == (100, 0), f"a limit of 100 admitted {waves[0]} of 100 requests, and then {waves[1]} more"
    assert buckets[1].count() == 100
    removed = buckets[2].leak(buckets[2].now() + 2 * Duration.HOUR.value)
    assert removed == 100 and admitted(100) == 100, "old requests did not leave the window"


def langchain(urls):
    from langchain_community.chat_message_histories import RedisChatMessageHistory

    def talk(speaker):
        for number in range(20):
            histories[(speaker + number) % 3].add_user_message(f"{speaker} {number}")

    histories = [RedisChatMessageHistory("chat", url, ttl=600) for url in urls]
    concurrently(talk, 6)
    histories[0].add_ai_message("bye")
    first, second, third = (history.messages for history in histories)
    assert first == second == third, "the nodes have different histories"
    assert len(first) == 121 and (first[-1].type, first[-1].content) == ("ai", "bye"), f"121 messages became {len(first)}"
    for speaker in range(6):
        said = [message.content for message in first if message.content.startswith(f"{speaker} ")]
        assert said == [f"{speaker} {number}" for number in range(20)], said
    assert 500 < redis.from_url(urls[1]).ttl(histories[0].key) <= 600
    histories[1].clear()
    assert not histories[2].messages, "messages survived clear()"


def job(name):
    ran.put(name)


def apscheduler(urls):
    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    def start(url):
        store = RedisJobStore(connection_pool=redis.ConnectionPool.from_url(url))
        scheduler = BackgroundScheduler(jobstores={"default": store}, job_defaults={"misfire_grace_time": None}, timezone=UTC)
        scheduler.start(paused=True)
        return scheduler

    def add(number):
        schedulers[number % 3].add_job(job, "date", [number], id=str(number), run_date=now + timedelta(milliseconds=50 * number))

    def runs(count):
        try:
            return [ran.get(timeout=20) for _ in range(count)]
        except queue.Empty:
            raise AssertionError("a job did not run") from None

    # APScheduler lets only one scheduler run the jobs of a store, so the others stay paused.
    schedulers, now = [start(url) for url in urls], datetime.now(UTC)
    concurrently(add, 60)
    schedulers[0].remove_job("10")
    schedulers[1].pause_job("20")
    schedulers[0].reschedule_job("30", trigger="date", run_date=now + timedelta(days=1))
    schedulers[2].resume()
    assert sorted(names := runs(57)) == sorted(set(range(60)) - {10, 20, 30}), names
    schedulers[2].shutdown()
    assert [left.id for left in schedulers[0].get_jobs()] == ["30", "20"], "the store has the wrong jobs"
    # Another scheduler takes over, with a job that is written again after each run.
    schedulers[0].add_job(job, "interval", ["again"], seconds=0.2)
    schedulers[1].resume()
    assert (names := runs(5)) == ["again"] * 5, names
    schedulers[1].shutdown()


globals()[sys.argv[1]]([f"redis://127.0.0.1:{port}" for port in sys.argv[2:]])
