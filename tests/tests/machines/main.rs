//! Runs three real `miraft server`, each in a network namespace with its own disk and clock, and breaks one
//! machine at a time.

mod failover_times;
mod full_load;
mod half_dead;
mod machines;
mod model;
mod nemesis;
mod storm;
mod workload;
