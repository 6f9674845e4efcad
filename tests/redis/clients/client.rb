# redis-rb at one node: ruby client.rb URL WRITES
require "redis"

url, writes = ARGV
def check(holds) = holds || raise("this does not hold")

client = Redis.new(url: url)
client.flushdb
check client.set("colour", "green", ex: 100) == "OK"
check client.mget("colour", "missing") == ["green", nil]

answers = client.pipelined do |pipeline|
  1000.times { |number| pipeline.set("key#{number}", number) }
end
check(answers.all? { |answer| answer == "OK" })

done = client.watch("sum") do
  client.multi { |transaction| transaction.incr("sum") }
end
check done == [1]

puts "counting"
$stdout.flush
1.upto(writes.to_i) { |number| check client.incr("count") == number }
puts "done"
