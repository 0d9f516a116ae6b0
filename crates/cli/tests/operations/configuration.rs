//! Changes of parameters and pg_hba rules that must not stop the cluster.
