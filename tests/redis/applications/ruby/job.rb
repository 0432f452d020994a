# The Sidekiq application of ../jobs.py. Run as a program, it pushes as many jobs as its argument says.
require "sidekiq"

Sidekiq.options[:poll_interval_average] = 1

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
  Integer(ARGV[0]).times do |number|
    job = Recorded.set(queue: number % 3 == 0 ? "urgent" : "default")
    number % 10 == 5 ? job.perform_in(2, number) : job.perform_async(number)
  end
end
