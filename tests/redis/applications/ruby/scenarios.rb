# Rails' cache and rack-attack, with one client per node. Arguments: a method, the ports.
require "active_support"
require "active_support/cache/redis_cache_store"
require "active_support/core_ext"

class AssertionError < StandardError; end

def check(right, otherwise)
  raise AssertionError, otherwise unless right
end

def stores(urls, **options)
  urls.map { |url| ActiveSupport::Cache::RedisCacheStore.new(url: url, **options) }
end

# The store waits for a second and hides every error, so only reading shows whether a call worked.
def rails(urls)
  first, second = stores(urls)
  # Random, because the store compresses.
  ["old", Random.bytes(2_000_000)].each do |page|
    first.write("page", page)
    check second.read("page") == page, "a page of #{page.size} bytes is stale"
  end
  check [first, second].map { |store| store.increment("visits") } == [1, 2], "an increment was lost"
  client = Redis.new(url: urls[0], timeout: 30)
  (1..100_000).each_slice(1000) do |keys|
    client.mset(*keys.flat_map { |key| [key, 1] })
    client.del(*keys)
  end
  # Without a namespace `clear` flushes the database, and with one it scans.
  ["app", nil].each do |namespace|
    first, second = stores(urls, namespace: namespace)
    entries = (1..100).to_h { |number| ["entry#{number}", number] }
    first.write_multi(entries)
    check second.read_multi(*entries.keys) == entries, "entries are missing"
    second.clear
    left = entries.keys.count { |key| client.exists?([namespace, key].compact.join(":")) }
    check left.zero?, "#{left} entries survived `clear` with the namespace #{namespace.inspect}"
  end
end

def rack_attack(urls)
  require "rack"
  require "rack/attack"
  Rack::Attack.throttle("address", limit: 100, period: 10.years, &:ip)
  app = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, []] }))
  workers = (urls * 2).map do |url|
    fork do
      # With Rails' cache as the store, a counter starts with GET and SET, which loses requests on Redis too.
      Rack::Attack.cache.store = Redis.new(url: url)
      exit 50.times.count { app.get("/", "REMOTE_ADDR" => "192.0.2.1").ok? }
    end
  end
  admitted = workers.sum { |worker| Process.wait2(worker).last.exitstatus }
  check admitted == 100, "a limit of 100 admitted #{admitted}"
end

send(ARGV[0], ARGV.drop(1).map { |port| "redis://127.0.0.1:#{port}" })
