"""The storage class `object`, and clusters without bookies."""
