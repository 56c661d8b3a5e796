# Sidekiq's jobs, and the client that enqueues them: a line on stdin is a kind and the name of a job, answered once the
# job is enqueued.

require "sidekiq"

load ENV["SENTINEL_SETTINGS"] if ENV.key?("SENTINEL_SETTINGS")

Sidekiq.configure_server do |config|
  options = config.respond_to?(:options) ? config.options : config
  options[:poll_interval_average] = 1
end

def ran(job)
  File.open("runs", "a") { |runs| runs.syswrite("#{job}\n") }
end

class Record
  include Sidekiq::Job

  def perform(job)
    ran(job)
  end
end

class FailOnce
  include Sidekiq::Job
  sidekiq_retry_in { 1 }

  def perform(job)
    first = !File.exist?("failed-#{job}")
    File.write("failed-#{job}", "")
    ran(job)
    raise "deliberate" if first
  end
end

if $PROGRAM_NAME == __FILE__
  $stdout.sync = true
  while (line = gets)
    kind, job = line.split
    case kind
    when "record" then Record.perform_async(job)
    when "later" then Record.perform_in(1, job)
    when "fail" then FailOnce.perform_async(job)
    end
    puts job
  end
end
