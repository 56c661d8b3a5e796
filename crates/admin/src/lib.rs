//! Administration of a cluster: its status, its diagnosis and the steps of a restore. Returns data, and prints nothing.
