# Adds JOBS jobs of 400 bytes to the server at REDIS_URL while this worker runs them, and prints the jobs per second.

require "sidekiq"

JOBS = Integer(ENV.fetch("JOBS"))
PRODUCERS = 5
DONE = Thread::Queue.new

class Mail
  include Sidekiq::Job

  def perform(_text)
    DONE << true
  end
end

Sidekiq.logger.level = Logger::ERROR
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)
Sidekiq.configure_server do |config|
  config.on(:startup) do
    Thread.new do
      began = Process.clock_gettime(Process::CLOCK_MONOTONIC)
      PRODUCERS.times { Thread.new { (JOBS / PRODUCERS).times { Mail.perform_async("x" * 400) } } }
      JOBS.times { DONE.pop }
      puts JOBS / (Process.clock_gettime(Process::CLOCK_MONOTONIC) - began)
      $stdout.flush
      exit!(0)
    end
  end
end
