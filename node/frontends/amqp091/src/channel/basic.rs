//! Methods that only concern the session: settlements, qos, confirm and transaction modes.

use warren_broker::Settlement;
use warren_proto::amqp091::{
    AccessRequestOk, BasicQos, BasicQosOk, BasicRecoverOk, ChannelFlowOk, ConfirmSelectOk, Method, ProtocolError,
    ReplyCode, TxRollbackOk, TxSelectOk,
};

use super::{Channel, Context};
use crate::Compatibility;
use crate::errors::from_broker;

impl Channel {
    /// Handles a settlement, a recover, a qos or a change of mode, and returns its reply if it has one.
    pub(super) fn basic(&mut self, method: Method, context: &Context) -> Result<Option<Method>, ProtocolError> {
        match method {
            Method::BasicAck(ack) => self.settle(ack.delivery_tag, ack.multiple, Settlement::Ack),

            // A delivery limit counts failed deliveries. Since RabbitMQ 4.3, only `basic.reject` is one.
            Method::BasicNack(nack) => {
                let failed = context.settings.compatibility.counts_every_return();
                let settlement = match nack.requeue {
                    true => Settlement::Requeue { failed },
                    false => Settlement::Discard { failed },
                };
                self.settle(nack.delivery_tag, nack.multiple, settlement)
            }
            Method::BasicReject(reject) => {
                let settlement = match reject.requeue {
                    true => Settlement::Requeue { failed: true },
                    false => Settlement::Discard { failed: true },
                };
                self.settle(reject.delivery_tag, false, settlement)
            }

            Method::BasicRecover(recover) => {
                self.recover(recover.requeue, context.settings.compatibility)?;
                Ok(Some(BasicRecoverOk::default().into()))
            }
            Method::BasicRecoverAsync(recover) => {
                self.recover(recover.requeue, context.settings.compatibility).map(|()| None)
            }
            Method::BasicQos(qos) => self.qos(&qos, context.settings.compatibility),

            Method::TxSelect(_) => {
                let owner = context.broker.spool_owner(&context.caller, &self.session);
                self.session
                    .select_transactions(
                        owner,
                        context.settings.max_transaction_size,
                        context.settings.max_transaction_messages,
                    )
                    .map_err(from_broker)?;
                Ok(Some(TxSelectOk::default().into()))
            }
            Method::TxRollback(_) => {
                self.session.rollback().map_err(from_broker)?;
                Ok(Some(TxRollbackOk::default().into()))
            }

            Method::ConfirmSelect(_) if self.session.is_transactional() => {
                Err(ProtocolError::new(ReplyCode::PreconditionFailed, "cannot switch from tx to confirm mode"))
            }
            Method::ConfirmSelect(select) => {
                self.session.select_confirms();
                Ok((!select.nowait).then(|| ConfirmSelectOk::default().into()))
            }

            // Clients still send `channel.flow` and `access.request`, although there is nothing to do for them.
            Method::ChannelFlow(flow) if flow.active => Ok(Some(ChannelFlowOk { active: true }.into())),
            Method::ChannelFlow(_) => Err(ProtocolError::new(ReplyCode::NotImplemented, "active=false")),
            Method::AccessRequest(_) => Ok(Some(AccessRequestOk { ticket: 1 }.into())),
            other => {
                debug_assert!(false, "not a method of the session: {other:?}");
                Err(ProtocolError::new(ReplyCode::CommandInvalid, "unexpected method"))
            }
        }
    }

    fn settle(&mut self, tag: u64, multiple: bool, settlement: Settlement) -> Result<Option<Method>, ProtocolError> {
        match self.session.settle(tag, multiple, settlement) {
            Ok(()) => Ok(None),
            Err(unknown) => Err(ProtocolError::new(ReplyCode::PreconditionFailed, unknown.to_string())),
        }
    }

    fn recover(&mut self, requeue: bool, compatibility: Compatibility) -> Result<(), ProtocolError> {
        if !requeue {
            return Err(ProtocolError::new(ReplyCode::NotImplemented, "requeue=false"));
        }
        self.session.recover(compatibility.counts_every_return());
        Ok(())
    }

    fn qos(&mut self, qos: &BasicQos, compatibility: Compatibility) -> Result<Option<Method>, ProtocolError> {
        if qos.prefetch_size != 0 {
            let text = format!("prefetch_size!=0 ({})", qos.prefetch_size);
            return Err(ProtocolError::new(ReplyCode::NotImplemented, text));
        }

        if compatibility == Compatibility::RabbitMq42 && !qos.global && self.session.shared_limit() > 0 {
            self.session.limit_all(0);
        }
        // If the deprecated feature `global_qos` is denied, a global limit applies to each consumer instead.
        if !qos.global || !self.session.limit_all(qos.prefetch_count) {
            self.prefetch = qos.prefetch_count;
        }
        Ok(Some(BasicQosOk::default().into()))
    }
}
