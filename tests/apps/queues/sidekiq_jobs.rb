# Enqueues $JOB_COUNT jobs on $PORT, and waits until a worker with two queues has run each once.
require "sidekiq"
REDIS = { url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0" }
Redis.silence_deprecations = true
Sidekiq.configure_client { |config| config.redis = REDIS.dup }
Sidekiq.configure_server { |config| config.redis = REDIS.dup }

class Report
  include Sidekiq::Worker
  def perform(number) = $stdout.syswrite("done #{number}\n")
end

unless Sidekiq.server?
  numbers = (1..Integer(ENV.fetch("JOB_COUNT"))).to_a
  numbers.each { |number| Report.perform_async(number) }
  worker = IO.popen(["sidekiq", "-r", File.expand_path(__FILE__), *%w[-c 8 -q critical -q default]])
  at_exit { Process.kill("KILL", worker.pid) }
  done = worker.each_line.lazy.filter_map { |line| line[/done (\d+)$/, 1]&.to_i }.first(numbers.size)
  abort "jobs were lost or repeated" unless done.sort == numbers
end
