//! The formats of backups and of JSON Lines. They know nothing of a node, so the fuzz targets include them as they are.

pub mod line;
pub mod manifest;
pub mod page;
pub mod pages;
#[cfg(test)]
mod tests;
