# frozen_string_literal: true

# Adds jobs to a Sidekiq queue, then becomes the server that processes them, and prints the
# duration of both phases.
#
# usage: ruby sidekiq_jobs.rb PORT JOBS [waitaof]
require 'sidekiq/cli'

PRODUCERS = 32
CONCURRENCY = 32
JOBS = Integer(ARGV[1])
WAITS = ARGV[2] == 'waitaof'
COMPLETED = Queue.new

Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN
Sidekiq.options.merge!(concurrency: CONCURRENCY, queues: ['default'], strict: true)
Sidekiq.redis = { url: "redis://127.0.0.1:#{Integer(ARGV[0])}", timeout: 60 }

# Without WAIT, WAITAOF can last until the replica's next periodic report.
def await_replica(redis)
  redis.pipelined do |pipeline|
    pipeline.call('WAIT', 1, 0)
    pipeline.call('WAITAOF', 1, 1, 0)
  end
end

# The pool gives a thread the same connection within the block, so WAITAOF covers its writes.
def durably
  return yield unless WAITS

  Sidekiq.redis { |redis| yield.tap { await_replica(redis) } }
end

# Takes a job as Sidekiq does, and optionally waits until a replica has synced the pop.
class Fetch < Sidekiq::BasicFetch
  def retrieve_work
    durably { super }
  end
end

# Reports its number.
class Job
  include Sidekiq::Worker

  def perform(number, _text)
    COMPLETED << number
  end
end

def seconds
  start = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  yield
  Process.clock_gettime(Process::CLOCK_MONOTONIC) - start
end

def produce(first)
  (first...JOBS).step(PRODUCERS) { |number| durably { Job.perform_async(number, 'x' * 300) } }
end

adding = seconds { Array.new(PRODUCERS) { |first| Thread.new { produce(first) } }.each(&:join) }
working = seconds do
  Sidekiq::Launcher.new(Sidekiq.options.merge(fetch: Fetch.new(Sidekiq.options))).run
  raise 'a job ran twice' unless Array.new(JOBS) { COMPLETED.pop }.uniq.size == JOBS
end
puts "add_seconds=#{adding} work_seconds=#{working}"
exit!(0)
