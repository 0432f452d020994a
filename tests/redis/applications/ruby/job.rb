# The Sidekiq application of ../jobs.py. Run as a program, it pushes the jobs one by one. With `bulk SIZE`, it
# pushes those that end in 1 into one queue, and those that end in 3 into queues of that size, which no worker reads.
require "sidekiq"

Sidekiq.options[:poll_interval_average] = 1
Sidekiq.logger.level = Logger::WARN
# Otherwise the Redis client prints a warning for each job.
Redis.silence_deprecations = true

class Recorded
  include Sidekiq::Worker
  sidekiq_options retry: 1
  sidekiq_retry_in { 1 }

  def perform(number)
    seconds = Float(ENV.fetch("JOB_SECONDS"))
    sleep seconds if seconds > 0
    File.write(ENV.fetch("JOB_LOG"), "#{number}\n", mode: "a")
    raise "planned failure" if number % 20 == 0
  end
end

def push_bulk(queue, numbers)
  Sidekiq::Client.push_bulk("class" => Recorded, "queue" => queue, "args" => numbers.map { |number| [number] })
end

if $PROGRAM_NAME == __FILE__
  numbers = File.foreach(ENV.fetch("JOB_NUMBERS")).map(&:to_i)
  if ARGV[0] == "bulk"
    by_digit = numbers.group_by { |number| number % 10 }
    by_digit[1].each_slice(1000) { |slice| push_bulk("default", slice) }
    by_digit[3].each_slice(Integer(ARGV[1])).with_index do |short, index|
      short.each_slice(1000) { |slice| push_bulk("short#{index}", slice) }
    end
    by_digit[5].each { |number| Recorded.perform_in(2, number) }
  else
    numbers.each do |number|
      job = Recorded.set(queue: number % 3 == 0 ? "urgent" : "default")
      number % 10 == 5 ? job.perform_in(2, number) : job.perform_async(number)
    end
  end
end
