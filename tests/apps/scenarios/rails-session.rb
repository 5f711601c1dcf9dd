# Rails' :cache_store sessions: a session lasts over requests.
require "active_support/all"
require "action_dispatch"

cache = ActiveSupport::Cache.lookup_store(:redis_cache_store,
  url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0", read_timeout: 6)
app = lambda do |env|
  session = env["rack.session"]
  [200, {}, [(session[:visits] = session[:visits].to_i + 1).to_s]]
end
store = ActionDispatch::Session::CacheStore.new(app, cache: cache, expire_after: 2.hours)
web = Rack::MockRequest.new(ActionDispatch::Cookies.new(store))
env = { "action_dispatch.cookies_same_site_protection" => proc { :lax } }
pages = Array.new(3) do
  response = web.get("/", env.dup)
  env["HTTP_COOKIE"] = response["Set-Cookie"][/[^;]*/]
  response.body
end
abort "the visitor counted #{pages}" unless pages == %w[1 2 3]
