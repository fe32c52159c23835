//! What the shovels and federation links of a backup need in order to go on where their originals were.
//!
//! The cluster gets that state just before the links are defined, and only for the links that the restore defines.

use std::collections::BTreeSet;

use warren_broker::extension::SHOVEL;

use crate::definitions::Steps;
use crate::format::page::{Page, Position};

#[derive(Default)]
pub struct LinkState {
    positions: Vec<Position>,
}

impl LinkState {
    /// Takes the state of links out of a page of records.
    pub fn take_from(&mut self, page: &mut Page) {
        self.positions.append(&mut page.positions);
    }

    /// The records for the links among these steps.
    pub fn into_page(mut self, steps: &Steps) -> Page {
        let parameters = steps.links["parameters"].as_array().map_or(&[][..], Vec::as_slice);
        let shovels: BTreeSet<(&str, &str)> = parameters
            .iter()
            .filter(|parameter| parameter["component"] == SHOVEL)
            .filter_map(|shovel| shovel["vhost"].as_str().zip(shovel["name"].as_str()))
            .collect();
        self.positions.retain(|position| shovels.contains(&(position.vhost.as_str(), position.shovel.as_str())));

        Page { positions: self.positions, ..Page::default() }
    }
}
