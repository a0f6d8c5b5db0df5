"""The Pulsar protocol with its official clients."""
