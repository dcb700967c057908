SELECT 1 FROM DUAL
WHERE 0 /*M!100300 + @@idle_transaction_timeout + @@idle_write_transaction_timeout */ > 0
