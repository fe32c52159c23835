//! One program for all of these, so that what they test is linked once.

mod attach;
mod host_disks;
mod host_netns;
mod host_proxy;
mod host_tap;
mod operators;
mod place;
mod real_faults;
mod without_root;
