//! Runs three real `miraft server`, each in a network namespace with its own disk and clock, and breaks one
//! machine at a time.

mod changes;
mod chores;
mod distances;
mod failover_times;
mod full_load;
mod half_dead;
mod large_values;
mod machines;
mod model;
mod nemesis;
mod pipelines;
mod progress;
mod promises;
mod search;
mod storm;
mod workload;
