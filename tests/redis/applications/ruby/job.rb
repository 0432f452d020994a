# The Sidekiq application of ../jobs.py. Run as a program, it pushes the jobs: one by one, or with `bulk` into one queue.
require "sidekiq"

Sidekiq.options[:poll_interval_average] = 1
Sidekiq.logger.level = Logger::WARN

class Recorded
  include Sidekiq::Worker
  sidekiq_options retry: 1
  sidekiq_retry_in { 1 }

  def perform(number)
    File.write(ENV.fetch("JOB_LOG"), "#{number}\n", mode: "a")
    raise "planned failure" if number % 20 == 0
  end
end

if $PROGRAM_NAME == __FILE__
  numbers = File.foreach(ENV.fetch("JOB_NUMBERS")).map(&:to_i)
  if ARGV[0] == "bulk"
    delayed, plain = numbers.partition { |number| number % 10 == 5 }
    plain.each_slice(1000) { |slice| Sidekiq::Client.push_bulk("class" => Recorded, "args" => slice.map { |number| [number] }) }
    delayed.each { |number| Recorded.perform_in(2, number) }
  else
    numbers.each do |number|
      job = Recorded.set(queue: number % 3 == 0 ? "urgent" : "default")
      number % 10 == 5 ? job.perform_in(2, number) : job.perform_async(number)
    end
  end
end
