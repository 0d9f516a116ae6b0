-- The part of the database that only MariaDB accepts.
USE shop;
CREATE SEQUENCE numbers NOCACHE;
CREATE TABLE history (
  id INT PRIMARY KEY DEFAULT NEXTVAL(numbers), address INET6, u UUID,
  packed TEXT COMPRESSED, short VARCHAR(300) COMPRESSED
) WITH SYSTEM VERSIONING;
INSERT INTO history (address, u, packed, short) VALUES ('::1', UUID(), REPEAT('x', 999), 'y');
UPDATE history SET address = '::2';
CREATE TABLE periods (
  id INT PRIMARY KEY, since TIMESTAMP(6) AS ROW START, till TIMESTAMP(6) AS ROW END,
  PERIOD FOR SYSTEM_TIME (since, till)
) WITH SYSTEM VERSIONING PARTITION BY SYSTEM_TIME;
INSERT INTO periods (id) VALUES (1), (2);
DELETE FROM periods WHERE id = 1;
