# Sidekiq: queued, scheduled and failing jobs. Usage: sidekiq_jobs.rb before|after PORT
#
# The jobs are enqueued before the switch. A real worker process runs them after it.

require "sidekiq"
require "sidekiq/api"
require "timeout"

class Add
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.incrby("sum", number) }
  end
end

class Fail
  include Sidekiq::Worker
  sidekiq_retry_in { 3600 }

  def perform
    raise "on purpose"
  end
end

def before
  Sidekiq::Client.push_bulk("class" => Add, "args" => (1..100).map { |number| [number] })
  Add.perform_in(1, 10_000)
  Add.perform_in(3600, 1)
  Fail.perform_async
  Fail.set(retry: 0).perform_async
end

def state
  stats = Sidekiq::Stats.new
  sum = Sidekiq.redis { |redis| redis.get("sum") }.to_i
  [sum, stats.enqueued, stats.scheduled_size, stats.retry_size, stats.dead_size, stats.processes_size]
end

def after
  Add.perform_async(100_000)
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "4")
  begin
    Timeout.timeout(120) { sleep 0.05 until state == [115_050, 0, 1, 1, 1, 1] }
  ensure
    p state
    Process.kill("TERM", worker)
    Process.wait(worker)
  end

  raise "the worker has not left: #{state}" unless state.last.zero?
end

if Sidekiq.server?
  Sidekiq.options[:poll_interval_average] = 0.2
else
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{ARGV[1]}"
  ARGV[0] == "before" ? before : after
end
