# The job that the worker of Sidekiq loads.
class Double
  include Sidekiq::Worker

  def perform(number)
    $stdout.syswrite("result #{number * 2}\n")
  end
end
