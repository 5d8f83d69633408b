"""The driver `heap`, which runs bare nodes from an event queue and models their users."""
