# frozen_string_literal: true

# Sidekiq: immediate, scheduled, retried and dead jobs. The server loads this file, too.
require 'sidekiq'
require 'sidekiq/api'

URLS = ENV.fetch('RAFTKV_PORTS').split(',').map { |port| "rediss://127.0.0.1:#{port}/3" }
SETTINGS = ENV.fetch('RAFTKV_SETTINGS')
OPTIONS = {
  username: 'shop',
  password: File.read("#{SETTINGS}/shop-password").strip,
  ssl_params: { ca_file: "#{SETTINGS}/certs/ca.pem" },
  timeout: 60
}.freeze

Redis.silence_deprecations = true
Sidekiq.configure_client { |config| config.redis = { url: URLS[0], **OPTIONS } }
Sidekiq.configure_server do |config|
  config.redis = { url: URLS[1], **OPTIONS }
  config.options[:poll_interval_average] = 0.2
end

# Records its argument.
class Record
  include Sidekiq::Worker

  def perform(value)
    Sidekiq.redis { |redis| redis.rpush('recorded', value) }
  end
end

# Always fails.
class Failing
  include Sidekiq::Worker

  def perform
    raise 'expected'
  end
end

def wait_until(what)
  deadline = Time.now + 60
  until yield
    raise "still not true after 60 s: #{what}" if Time.now > deadline

    sleep 0.05
  end
end

def recorded
  Sidekiq.redis { |redis| redis.lrange('recorded', 0, -1) }.map(&:to_i).sort
end

if $PROGRAM_NAME == __FILE__
  Record.perform_bulk((1..20).map { |number| [number] })
  Record.perform_in(1, 21)
  Failing.set(retry: 1).perform_async
  raise 'the queue has the wrong size' unless Sidekiq::Queue.new.size == 21

  server = spawn('sidekiq', '--require', File.expand_path(__FILE__), '--concurrency', '3')
  begin
    wait_until('the job awaits its retry') { Sidekiq::RetrySet.new.size == 1 }
    Sidekiq::RetrySet.new.retry_all
    Failing.set(retry: 0).perform_async
    wait_until('a job is dead') { Sidekiq::DeadSet.new.size.positive? }
    wait_until('each job ran once') { recorded == (1..21).to_a }
    wait_until('the server is registered') { Sidekiq::ProcessSet.new.map { _1['pid'] } == [server] }
    wait_until('the statistics count the jobs') { Sidekiq::Stats.new.processed >= 24 }
  ensure
    Process.kill('KILL', server)
    Process.wait(server)
  end
end
