# Writes through redis-rb's Sentinel support.
require "redis"

$stdout.sync = true
nodes = ENV.fetch("SENTINELS").split.map { |port| { host: "127.0.0.1", port: port.to_i } }
client = Redis.new(url: "redis://db2/2", sentinels: nodes, role: :master,
                   reconnect_attempts: 100, reconnect_delay: 0.1, reconnect_delay_max: 0.1)
(0..).each do |number|
  client.sadd("rb", [number])
  puts number
  sleep 0.01
end
