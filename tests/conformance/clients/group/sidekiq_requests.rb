# Sidekiq with the settings of docs/java.md. partitions/workloads.py describes the requests.
#
# This process enqueues the jobs. Real worker processes load the same file, and run them.

require "sidekiq"
require "sidekiq/api"

Redis.silence_deprecations = true

SETTINGS = { url: "redis://#{ENV["ADDRESSES"]}", password: ENV["PASSWORD"], network_timeout: 6 }
Sidekiq.configure_client { |config| config.redis = SETTINGS }
Sidekiq.configure_server { |config| config.redis = SETTINGS }

class Note
  include Sidekiq::Worker

  def perform(number)
    File.write("sidekiq.done", "#{number}\n", mode: "a")
  end
end

# Notes each BRPOP whose reply has not arrived, because redis-rb repeats it silently. It changes nothing.
module BrokenFetches
  def write(command)
    @is_fetching = command.first == :brpop
    super
  end

  def read
    super
  rescue Redis::BaseConnectionError
    File.write("sidekiq.broken", ".", mode: "a") if @is_fetching
    raise
  end
end

def work(queue)
  options = ["--require", File.expand_path(__FILE__), "--queue", queue, "--concurrency", "2"]
  (@workers ||= []) << spawn("sidekiq", *options, in: :close, out: :err)
end

def run(verb, queue, value)
  case verb
  when "enqueue" then Note.set(queue: queue).perform_async(value)
  when "count" then Sidekiq::Queue.new(queue).size
  when "work" then work(queue).size
  when "finish" then Process.kill("TERM", *@workers) && Process.waitall.size
  when "broken-fetches" then File.size?("sidekiq.broken") || 0
  end
end

if Sidekiq.server?
  Redis::Client.prepend(BrokenFetches)
else
  $stdout.sync = true
  Sidekiq.logger = Sidekiq::Logger.new($stderr)
  work("live")

  # The test sends one request at a time.
  $stdin.each_line do |line|
    id, _, *request = line.split
    puts "#{id} ok #{run(*request)}"
  rescue Redis::BaseError => error
    puts "#{id} error #{error.inspect}"
  end
end
