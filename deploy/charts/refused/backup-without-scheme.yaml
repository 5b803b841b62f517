# /backup/store
backup: { store: company-backups/varve }
