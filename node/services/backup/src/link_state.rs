//! What the shovels and federation links of a backup need in order to go on where their originals were.
//!
//! The cluster gets that state just before the links are defined, and only for the links that the restore defines.

use std::collections::{BTreeMap, BTreeSet};

use warren_broker::extension::SHOVEL;

use crate::definitions::Steps;
use crate::format::page::{Page, Position};

#[derive(Default)]
pub struct LinkState {
    positions: Vec<Position>,
    link_names: BTreeMap<String, String>,
}

impl LinkState {
    /// Takes the state of links out of a page of records.
    pub fn take_from(&mut self, page: &mut Page) {
        self.positions.append(&mut page.positions);
        self.link_names.append(&mut page.link_names);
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

        // A virtual host without links inherits no name, so that a later link claims no queue of the original's.
        let cluster = steps.objects["original_cluster_name"].as_str();
        let vhosts = parameters.iter().filter_map(|parameter| parameter["vhost"].as_str());
        let link_names = vhosts.filter_map(|vhost| {
            let name = self.link_names.get(vhost).map(String::as_str).or(cluster)?;
            Some((vhost.to_owned(), name.to_owned()))
        });
        Page { link_names: link_names.collect(), positions: self.positions, ..Page::default() }
    }
}
