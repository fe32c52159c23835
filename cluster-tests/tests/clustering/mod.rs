//! How a cluster forms, grows and shrinks, and where its replicas go.

mod boot;
mod foreign_data;
mod forget;
mod members;
mod membership;
mod registries;
mod relocation;
mod voters;
mod zones;
