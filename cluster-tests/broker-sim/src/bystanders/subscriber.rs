//! An MQTT subscriber with QoS 0 of all that the probes publish. It is owed nothing, and only there to be in the way.

use std::rc::Rc;

use warren_proto::mqtt::Qos;

use super::{Cast, NAME};
use crate::clients::mqtt::Connection;
use crate::trace::note;
use crate::world::{Attempt, TICK, World};

pub fn spawn(world: &Rc<World>, cast: Cast) {
    let world = Rc::clone(world);
    tokio::task::spawn_local(async move {
        while world.is_publishing() {
            if let Err(error) = session(&world, cast).await {
                note!("the bystanders' subscriber failed: {error}");
            }
            world.sleep(500..1_500).await;
        }
    });
}

async fn session(world: &World, cast: Cast) -> Attempt {
    let mut connection = Connection::open(cast.neighbour, &format!("{NAME}{}", world.new_id()), false, None).await?;
    connection.subscribe(&format!("{NAME}/#"), Qos::Zero).await?;
    connection.endures_silence = true;

    while world.is_publishing() {
        if cast.is_subscriber_stalled {
            tokio::time::sleep(TICK).await;
        } else {
            connection.next(TICK).await?;
        }
    }
    Ok(())
}
