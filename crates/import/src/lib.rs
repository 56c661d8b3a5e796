//! Loads the RDB files and append-only files of Redis into a cluster. Returns data, and prints nothing.
