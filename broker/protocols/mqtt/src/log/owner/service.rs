//! Serves the streams to this broker's partitions. It never forwards them.

use super::intake::Intake;
use super::partitions::Partitions;
use crate::log::wire::{Appends, Queries};
use geminga_broker_rpc::Prost;
use std::sync::Arc;

pub(in crate::log) fn serve(partitions: &Arc<Partitions>) {
    let rpc = partitions.core().rpc();
    rpc.serve_in_tasks(partitions, |partitions, _, Appends(id), mut stream| async move {
        // The writer's window bounds the queue of answers.
        let sender = stream.sender.clone();
        let answer = move |number, outcome| sender.send((number, outcome).into());
        let (mut intake, failed) = Intake::new(partitions, id, answer);
        let receive = async {
            while let Some(append) = stream.receive().await {
                intake.append(append).await;
            }
        };
        failed.run_until_cancelled(receive).await;
    });
    rpc.serve_in_tasks(partitions, |partitions, _, Queries(id), mut stream| async move {
        while let Some(request) = stream.receive().await {
            let answer = tokio::select! {
                answer = partitions.answer(&id, &request) => answer,
                () = stream.ended() => return,
            };
            let Ok(response) = answer else { return };
            stream.sender.send(Prost(response));
        }
    });
}
