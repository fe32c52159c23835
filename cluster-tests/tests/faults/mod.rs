//! Nodes, disks and clocks that fail.

mod clocks;
mod corruption;
mod disks;
mod drill;
mod lost_majority;
mod metadata_deaths;
mod minority;
mod node_deaths;
mod peer_status;
mod real_disks;
mod suspended_nodes;
