# redis-rb with its defaults: see ../README.md.
require "redis"

$stdout.sync = true
client = Redis.new(host: ARGV[0])
loop do
  sleep 0.01
  puts client.set("a", 1)
rescue Redis::BaseConnectionError
  next
end
