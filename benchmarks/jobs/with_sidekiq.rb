# Sidekiq: its worker loads this file, and run as a program it is the producer.  The pipes are those of pipes.py.
require "sidekiq"

PIPES = ENV.fetch("JOBS_PIPES")
DONE = File.open("#{PIPES}/done", "w")
Sidekiq.logger.level = Logger::WARN
# Debian's Sidekiq would print a warning for each job.
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)

class Job
  include Sidekiq::Worker

  def perform(payload)
    DONE.syswrite(payload[0])
  end
end

if $PROGRAM_NAME == __FILE__
  File.open("#{PIPES}/orders").each_byte { Job.perform_async(ENV.fetch("JOBS_INSTANCE") * 64) }
end
