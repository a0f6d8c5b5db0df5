//! Decides once per keep-alive interval whether a client is still there.
//!
//! Any frame from the client shows that it is alive, and it gets a PING after one silent interval. While the broker
//! does not read the connection, a PONG cannot arrive; the client then counts as alive as long as it keeps reading.

#[derive(Default)]
pub(crate) struct Keepalive {
    pinged: bool,
    written: u64,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Alive,
    Ping,
    /// The client has not answered the PING.
    Dead,
}

impl Keepalive {
    /// Decides once per keep-alive interval whether the client is alive, needs a PING or is dead. `active`: a
    /// frame has arrived since the last check. `written`: the total bytes written to the client. `reading`:
    /// the broker is reading the connection.
    pub(crate) fn check(&mut self, active: bool, written: u64, reading: bool) -> Verdict {
        let has_read = std::mem::replace(&mut self.written, written) < written;
        if active || (has_read && !reading) {
            self.pinged = false;
            return Verdict::Alive;
        }
        if std::mem::replace(&mut self.pinged, true) { Verdict::Dead } else { Verdict::Ping }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_is_not_read_is_alive_as_long_as_it_reads() {
        let mut keepalive = Keepalive::default();
        assert_eq!(keepalive.check(true, 0, true), Verdict::Alive);
        for written in 1..10 {
            assert_eq!(keepalive.check(false, written, false), Verdict::Alive, "{written}");
        }
        assert_eq!(keepalive.check(false, 9, false), Verdict::Ping);
        assert_eq!(keepalive.check(false, 9, false), Verdict::Dead, "it has stopped reading");
        // The kernel accepts bytes even for a client that is gone, so while the broker reads, only frames count.
        let mut keepalive = Keepalive::default();
        assert_eq!(keepalive.check(false, 1, true), Verdict::Ping);
        assert_eq!(keepalive.check(false, 2, true), Verdict::Dead);
    }
}
