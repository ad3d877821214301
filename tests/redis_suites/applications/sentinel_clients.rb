# redis-rb in Sentinel mode. test_sentinel.py describes the arguments and the output.

require "redis"

$stdout.sync = true
password = ENV.fetch("TOKEN")
sentinels = ARGV.drop(1).map { _1.split(":") }.map { |host, port| { host:, port: port.to_i, password: } }
timeout = ENV["TIMEOUT_S"] ? { timeout: ENV["TIMEOUT_S"].to_f } : {}
client = Redis.new(host: "shop", sentinels:, db: 1, password:, ssl: true, ssl_params: { ca_file: ENV.fetch("CA") }, **timeout)

def reporting_errors
  yield
rescue Redis::BaseError, OpenSSL::SSL::SSLError, SystemCallError => error # redis-rb does not wrap a reset TLS handshake
  puts "failed #{error.inspect}"
end

if ENV["LOCKS"]
  $stdin.each_line(chomp: true) do |lock|
    reporting_errors do
      before = client.info("server")["tcp_port"]
      outcome = client.set(lock, 1, nx: true) ? "acquired" : "refused"
      puts "#{outcome} #{before} #{client.info("server")["tcp_port"]}"
    end
  end
else
  0.step do |number|
    reporting_errors do
      client.set("app:redis-rb:#{number}", number)
      puts "written #{number}"
    end
    sleep 0.02
  end
end
