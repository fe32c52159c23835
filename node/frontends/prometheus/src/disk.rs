//! Metrics of the disk use of the node's stores.

use warren_broker::Broker;
use warren_files::stats::{INDEX_READS, INDEX_WRITES, READS, REOPENS, SEEKS, SYNCS, WRITES};
use warren_management::metrics::page::Page;

pub fn write(page: &mut Page, broker: &Broker) {
    for (kind, operations) in [("read", &READS), ("write", &WRITES), ("sync", &SYNCS), ("seek", &SEEKS)] {
        page.single(&format!("io_{kind}_ops_total"), &format!("The stores' {kind}s."), operations.count());
        let name = format!("io_{kind}_time_seconds_total");
        if page.header(&name, "counter", &format!("Time that the stores' {kind}s took.")) {
            page.sample(&name, "", operations.elapsed().as_secs_f64());
        }
    }
    let classic = broker.classic().disk_traffic(None);
    let metadata = broker.metadata().host().map(|host| host.stats().entries);
    page.single("io_read_bytes_total", "Bytes that the stores read.", READS.bytes());
    page.single("io_write_bytes_total", "Bytes that the stores wrote.", WRITES.bytes());
    page.single("io_reopen_ops_total", "Segment files opened again for reading.", REOPENS.count());
    page.single("msg_store_read_total", "Messages that classic queues read from disk.", classic.reads);
    page.single("msg_store_write_total", "Messages that classic queues wrote to disk.", classic.writes);
    page.single("queue_index_read_ops_total", "Reads of classic queues' checkpoints and acks.", INDEX_READS.count());
    page.single("queue_index_write_ops_total", "Writes of classic queues' checkpoints and acks.", INDEX_WRITES.count());
    page.single("schema_db_disk_tx_total", "Entries written to the metadata's log.", metadata);
    page.single("schema_db_ram_tx_total", "Always 0: every change of the metadata goes to disk.", 0);
}
