# A lock with redis-rb, as in docs/guide/caching.md: it excludes, and is free after its block.
require "redis"
require "securerandom"

REDIS = Redis.new(url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0", read_timeout: 6)
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end"

def with_lock(name)
  token = SecureRandom.hex
  yield if REDIS.set(name, token, nx: true, ex: 30)
ensure
  REDIS.eval(RELEASE, keys: [name], argv: [token])
end

inside = with_lock("report") { Array.new(2) { with_lock("report") { :entered } } }
abort "the lock does not exclude" unless inside == [nil, nil]
abort "the lock is still held" unless with_lock("report") { true }
