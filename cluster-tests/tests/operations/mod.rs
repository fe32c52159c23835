//! Deploying nodes and operating them from the command line.

mod command_line;
mod deployment;
mod local_cluster;
mod lost_consumers;
mod maintenance;
mod operators;
mod perf;
mod planned;
mod probes;
mod rolling_restart;
mod runbook;
mod try_command;
mod try_programs;
mod try_signals;
