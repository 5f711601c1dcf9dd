//! Runs test threads under shuttle's scheduler with `cfg(shuttle)`, and under the operating
//! system's otherwise.

/// The body of one thread.
pub(super) type Body = Box<dyn FnOnce() + Send>;

/// Runs `scenario` many times with different seeds and interleavings.
#[cfg(not(shuttle))]
pub(super) fn check(scenario: fn(u64)) {
    (0..300).for_each(scenario);
}

/// Runs `bodies` concurrently and waits for all of them.
#[cfg(not(shuttle))]
pub(super) fn run_concurrently(bodies: Vec<Body>) {
    std::thread::scope(|scope| {
        for body in bodies {
            let thread = std::thread::Builder::new();
            thread.spawn_scoped(scope, body).expect("the thread can be spawned");
        }
    });
}

/// Runs `scenario` under random interleavings and under PCT, which places a few context switches at
/// chosen points (Burckhardt et al., ASPLOS 2010).
#[cfg(shuttle)]
pub(super) fn check(scenario: fn(u64)) {
    use shuttle::rand::RngCore;
    use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};

    fn run(scheduler: impl Scheduler + 'static, scenario: fn(u64)) {
        let mut config = shuttle::Config::new();
        config.stack_size = 1 << 20;
        config.silence_warnings = true;
        let runner = shuttle::Runner::new(scheduler, config);
        runner.run(move || scenario(shuttle::rand::thread_rng().next_u64()));
    }
    run(RandomScheduler::new(5000), scenario);
    run(PctScheduler::new(3, 5000), scenario);
}

/// Runs `bodies` concurrently and waits for all of them.
#[cfg(shuttle)]
pub(super) fn run_concurrently(bodies: Vec<Body>) {
    let threads: Vec<_> = bodies.into_iter().map(shuttle::thread::spawn).collect();
    for thread in threads {
        thread.join().expect("no thread panics");
    }
}
