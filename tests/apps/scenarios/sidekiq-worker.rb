# Sidekiq: a worker process with two queues runs a job and a scheduled one.
require "sidekiq"
require "sidekiq/api"
REDIS = { url: "redis://127.0.0.1:#{ENV.fetch('PORT')}/0" }
Redis.silence_deprecations = true
Sidekiq.configure_client { |config| config.redis = REDIS.dup }
Sidekiq.configure_server do |config|
  config.redis = REDIS.dup
  config.options[:poll_interval_average] = 0.2
end

class Note
  include Sidekiq::Worker
  def perform(path, word) = File.write(path, "#{word}\n", mode: "a")
end

unless Sidekiq.server?
  require "tempfile"
  notes = Tempfile.new
  Note.perform_async(notes.path, "now")
  Note.perform_in(0.5, notes.path, "later")
  flags = %w[-c 2 -q critical -q default]
  worker = spawn("sidekiq", "-r", File.expand_path(__FILE__), *flags, out: File::NULL)
  at_exit { Process.kill("KILL", worker) }
  600.times { File.readlines(notes.path).size == 2 ? break : sleep(0.1) }
  done = File.read(notes.path).split
  abort "jobs run: #{done}" unless done.sort == %w[later now]
  abort "no worker is listed" unless Sidekiq::ProcessSet.new.size == 1
  abort "jobs are still queued" unless Sidekiq::Stats.new.enqueued.zero?
end
