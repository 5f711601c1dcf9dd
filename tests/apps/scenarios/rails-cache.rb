# Rails' RedisCacheStore: fetch, many at a time, counters, deletion by pattern, clear.
require "active_support"
require "active_support/cache"
require "active_support/core_ext/numeric/time"
def check(what) = what || abort("failed at #{caller(1, 1).first}")

cache = ActiveSupport::Cache.lookup_store(:redis_cache_store,
  url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0", namespace: "app", read_timeout: 6)
check cache.fetch("page", expires_in: 60) { "first" } == "first" && cache.fetch("page") { "second" } == "first"
cache.write_multi({ "row/1" => 1, "row/2" => 2, "row/3" => 3 })
check cache.read_multi("row/1", "row/3", "row/4") == { "row/1" => 1, "row/3" => 3 }
check cache.fetch_multi("row/1", "row/4") { 4 } == { "row/1" => 1, "row/4" => 4 }
check cache.increment("hits", 2, expires_in: 60) == 2 && cache.decrement("hits") == 1
check !cache.write("page", "other", unless_exist: true)
cache.delete_matched("row/*")
check !cache.exist?("row/1") && cache.exist?("page")
cache.clear
check cache.read("page").nil?
