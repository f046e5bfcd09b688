"""Database adapters for two-phase commit. They import no driver, because the application has already imported it."""
