# Rack::Attack on a Redis connection: a throttle, and a ban after two bad requests.
require "active_support"
require "rack"
require "rack/attack"
require "redis"

Rack::Attack.cache.store = Redis.new(url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0")
Rack::Attack.cache.prefix = "rack::attack"
Rack::Attack.throttle("login", limit: 3, period: 1_000_000_000) { |request| request.ip if request.path == "/login" }
Rack::Attack.blocklist("bad") do |request|
  Rack::Attack::Fail2Ban.filter(request.ip, maxretry: 2, findtime: 1_000_000_000, bantime: 60) { request.path == "/bad" }
end
web = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, ["ok"]] }))
seen = (%w[/login] * 5 + %w[/ /bad /bad /]).map { |path| web.get(path, "REMOTE_ADDR" => "127.0.0.1").status }
abort "statuses: #{seen}" unless seen == [200, 200, 200, 429, 429, 200, 403, 403, 403]
Rack::Attack.reset!
abort "still banned" unless web.get("/", "REMOTE_ADDR" => "127.0.0.1").status == 200
