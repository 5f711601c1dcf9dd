# A Sidekiq producer or worker. The job and the producer loop are those of jobs.py.
ENV["REDIS_URL"] = "redis://127.0.0.1:#{ENV.fetch('PORT')}/#{ENV.fetch('DATABASE')}"
exec("sidekiq", "-r", __FILE__, "-c", "2") if ARGV == ["worker"]

require "sidekiq"
Redis.silence_deprecations = true
BURST_JOB_COUNT = 10
PAUSE_SECONDS = 0.25

class Job
  include Sidekiq::Worker
  def perform(job) = File.write("run", "#{job}\n", mode: "a")
end

unless Sidekiq.server?
  (0..).each do |number|
    sleep(PAUSE_SECONDS) if (number % BURST_JOB_COUNT).zero?
    job = format("job-%07d", number)
    Job.perform_async(job)
    now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
    File.write("acknowledged", "#{job} #{now}\n", mode: "a")
  rescue Redis::BaseError => error
    warn error.inspect
  end
end
