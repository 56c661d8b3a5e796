//! The logic of search indexes on hashes and JSON documents, on top of a key-value store.

#![allow(dead_code, unused_imports)]

mod aggregate;
mod budget;
mod catalog;
mod codec;
mod definition;
mod error;
mod expression;
mod find;
mod index;
mod info;
mod query;
mod request;
mod text;
mod value;
mod vector;
mod words;
