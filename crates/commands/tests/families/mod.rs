//! Tests that case scripts cannot express, such as costs, large values and models, with one module for each
//! command family.

mod bloom;
mod database;
mod hash_expiry;
mod hashes;
mod json;
mod lists;
mod namespaces;
mod parts;
mod recording;
mod sets;
mod sorted_sets;
mod streams;
mod vector_sets;
mod watched;
