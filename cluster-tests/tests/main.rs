//! One program for all of these, so that the clients they use are compiled and linked once.

mod clustering;
mod faults;
mod harness;
mod management;
mod metadata;
mod network;
mod operations;
mod protocols;
mod queues;
mod resources;
mod transfer;
mod upgrades;
