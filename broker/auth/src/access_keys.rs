//! Requests that are signed with HMAC-SHA1 and the secret of a user's access key, as RocketMQ's clients sign them.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use geminga_broker_catalog::LoginRecords;
use geminga_common::names::TenantName;

/// The text of every refusal, so that it does not show which keys exist.
pub const WRONG_SIGNATURE: &str = "the access key or its signature is wrong";

/// One of a user's access keys.
#[derive(Clone)]
pub struct AccessKey {
    pub(crate) tenant: TenantName,
    pub(crate) user: String,
    id: String,
    secret: String,
    key: hmac::Key,
}

impl AccessKey {
    pub(crate) fn find(records: LoginRecords<'_>, tenant: TenantName, id: &str) -> Option<Self> {
        let (user, record) = records.key_holder(&tenant, id)?;
        let secret = records.open_secret(record.access_keys.get(id)?)?;
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        Some(Self { tenant, user, id: id.to_owned(), secret, key })
    }

    /// Whether a signature is valid.
    pub fn has_signed<'a>(&self, content: impl IntoIterator<Item = &'a [u8]>, signature: &[u8]) -> bool {
        let mut context = hmac::Context::with_key(&self.key);
        content.into_iter().for_each(|part| context.update(part));
        verify_slices_are_equal(context.sign().as_ref(), signature).is_ok()
    }

    /// Whether the user still has the key with this secret.
    pub(crate) fn is_current(&self, records: LoginRecords<'_>) -> bool {
        let user = records.user(&self.tenant, &self.user);
        user.and_then(|it| records.open_secret(it.access_keys.get(&self.id)?))
            .is_some_and(|it| it == self.secret)
    }
}
