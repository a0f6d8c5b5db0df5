//! Tells systemd that a server is ready, or that restarting it cannot help. Both need a unit of `Type=notify`.

use geminga_common::error::Code;
use std::io;
use std::process::ExitCode;

/// `EX_CONFIG`, which the units list in `RestartPreventExitStatus`.
const PERMANENT_STATUS: u8 = 78;

/// These last until an operator changes the configuration or the binary.
const PERMANENT: [Code; 8] = [
    Code::CONFIG_UNKNOWN_KEY,
    Code::CONFIG_INVALID,
    Code::CONFIG_UNREADABLE,
    Code::INSECURE_BIND,
    Code::OBJECT_STORE_NOT_CONFIGURED,
    Code::FORMAT_TOO_NEW,
    Code::CLUSTER_LEVEL_UNSUPPORTED,
    Code::CLUSTER_LEVEL_TOO_LOW,
];

pub(crate) fn notify_ready() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "cannot report readiness to systemd at NOTIFY_SOCKET");
    }
}

/// The exit status for a fatal error. Outside systemd it is always 1, which scripts rely on.
pub(crate) fn exit_status(error: &anyhow::Error) -> ExitCode {
    if std::env::var_os("NOTIFY_SOCKET").is_some() && is_permanent(error) {
        ExitCode::from(PERMANENT_STATUS)
    } else {
        ExitCode::FAILURE
    }
}

fn is_permanent(error: &anyhow::Error) -> bool {
    let coded = error.chain().map(ToString::to_string).find(|text| text.starts_with("GM-"));
    // The address to bind may appear later, for example from DHCP.
    let lacks_address =
        error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::AddrNotAvailable);
    !lacks_address
        && coded.is_some_and(|text| PERMANENT.iter().any(|code| text.starts_with(&code.to_string())))
}
