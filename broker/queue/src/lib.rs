//! Work queues on topics, for protocols that acknowledge single messages.
