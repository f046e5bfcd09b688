"""An app that deletes expired sessions."""
