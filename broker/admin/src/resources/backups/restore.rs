//! The routes of `geminga restore`.

use super::backup::backups;
use super::bodies::{Parts, Sealed, answer, failure};
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::resources::ledger_placement::check_persistence;
use crate::response::{RestError, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_backup::calls::{Part, RestoreNamespace};
use geminga_broker_backup::image::TopicImage;
use geminga_broker_node::backup::{Restore, UploadPart};
use geminga_common::names::{NamespaceName, TopicName};

const ORIGIN: Query = Query::new("origin", QueryKind::Text, "Names the backup that is restored.");

pub(super) fn routes() -> Vec<Route> {
    let at = |path: &str| format!("/admin/v2/restore/namespaces/{{tenant}}/{{namespace}}{path}");
    vec![
        Route::new(PUT, "/admin/v2/restore/cluster", SuperUser, cluster)
            .streamed()
            .doc("Restore tenants and users (Geminga extension)"),
        Route::new(GET, "/admin/v2/restore/namespaces", SuperUser, unfinished)
            .doc("List the unfinished restores (Geminga extension)"),
        Route::new(GET, at(""), SuperUser, status)
            .doc("Get the state of a namespace's restore (Geminga extension)"),
        Route::new(PUT, at(""), SuperUser, begin)
            .streamed()
            .doc("Start to restore a namespace (Geminga extension)"),
        Route::new(POST, at(""), SuperUser, finish)
            .streamed()
            .doc("Finish a namespace's restore (Geminga extension)"),
        Route::new(DELETE, at(""), SuperUser, cancel).doc("Cancel a namespace's restore (Geminga extension)"),
        Route::new(PUT, at("/{topic}"), SuperUser, topic)
            .streamed()
            .query(&[ORIGIN])
            .doc("Start or continue to restore a topic (Geminga extension)"),
        Route::new(POST, at("/{topic}"), SuperUser, upload)
            .streamed()
            .query(&[ORIGIN])
            .doc("Restore ledgers of a topic (Geminga extension)"),
    ]
}

fn restore<'a>(rest: &'a Rest, name: &'a NamespaceName) -> Restore<'a> {
    rest.backend.1.restore(name)
}

async fn cluster(rest: &Rest, req: &Request, (): &()) -> RestResult<Sealed> {
    let (request, _) = Parts::of(rest, req).next().await?;
    answer(backups(rest).restore_cluster(&request).await)
}

async fn unfinished(rest: &Rest, _: &Request, (): &()) -> RestResult<Sealed> {
    answer(backups(rest).unfinished_restores().await)
}

async fn status(rest: &Rest, _: &Request, name: &NamespaceName) -> RestResult<Sealed> {
    answer(restore(rest, name).status().await)
}

async fn begin(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult<Sealed> {
    let (request, _) = Parts::of(rest, req).next::<RestoreNamespace>().await?;
    let restore = restore(rest, name);
    for policy in restore.persistence(&request).map_err(failure)? {
        check_persistence(rest, name, Some(&policy)).await.map_err(|error| {
            let advice =
                "Pass --default-storage to restore without the policies for persistence and offloading";
            RestError { reason: format!("{}. {advice}", error.reason.trim_end_matches('.')), ..error }
        })?;
    }
    if request.is_check {
        answer(restore.check(&request).await)
    } else {
        answer(restore.begin(&request).await)
    }
}

async fn finish(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult<Sealed> {
    let (request, _) = Parts::of(rest, req).next().await?;
    answer(restore(rest, name).finish(&request).await)
}

async fn cancel(rest: &Rest, _: &Request, name: &NamespaceName) -> RestResult<Sealed> {
    answer(restore(rest, name).cancel().await)
}

async fn topic(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Sealed> {
    let (image, _) = Parts::of(rest, req).next().await?;
    let origin = req.query(ORIGIN).unwrap_or_default();
    answer(restore(rest, topic.namespace()).topic(origin, topic, image).await)
}

/// The first part has a view if the others hold the entries of that.
async fn upload(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Sealed> {
    let origin = req.query(ORIGIN).unwrap_or_default();
    let mut parts = Parts::of(rest, req);
    let (outline, _) = parts.next::<TopicImage>().await?;
    let upload = restore(rest, topic.namespace()).upload(origin, topic, outline).await.map_err(failure)?;
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let receive = async {
        loop {
            let (Part { is_last }, body) = parts.next().await?;
            // If the upload has ended, its result says why.
            if sender.send(UploadPart { body, is_last }).await.is_err() || is_last {
                return Ok(());
            }
        }
    };
    let store = async { answer(upload.run(receiver).await) };
    tokio::try_join!(receive, store).map(|((), stored)| stored)
}
