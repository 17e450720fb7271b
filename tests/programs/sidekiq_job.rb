# Loaded by the worker, this defines a job; run as a program, it enqueues one.
require "sidekiq"

class Add
  include Sidekiq::Worker

  def perform(a, b)
    Sidekiq.redis { |redis| redis.rpush("sidekiq-sums", a + b) }
  end
end

Add.perform_async(2, 3) if $PROGRAM_NAME == __FILE__
