//! The tests of this crate's public interface. They are one program, so that they are linked once.

mod cases;
mod differential;
mod docs;
mod families;
mod fuzz;
mod hostile;
mod real_redis;
mod targets;
mod wrong_type;
