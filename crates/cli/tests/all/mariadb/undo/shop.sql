-- A database whose copy is easy to get wrong. Both servers accept it.
SET NAMES utf8mb4, sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', time_zone = '+03:00';
CREATE DATABASE shop CHARACTER SET utf8mb4;
USE shop;
CREATE TABLE shop (id INT PRIMARY KEY, orders INT);
INSERT INTO shop VALUES (1, 0), (2, 0);
CREATE TABLE `a``.b; c\` (
  id INT AUTO_INCREMENT PRIMARY KEY, shop_id INT,
  tiny TINYINT, small SMALLINT ZEROFILL, medium MEDIUMINT, big BIGINT UNSIGNED,
  exact DECIMAL(65,30), short DECIMAL(7,2), single FLOAT, rounded FLOAT(9,3), wide DOUBLE,
  bit1 BIT(1), bit64 BIT(64), y YEAR, d DATE, t TIME(3), dt DATETIME(6), ts TIMESTAMP(1) NULL,
  c CHAR(3), long_char CHAR(100), v VARCHAR(300) DEFAULT '😀?', latin VARCHAR(9) CHARACTER SET latin1,
  wide_text TEXT CHARACTER SET utf16, b BINARY(4) DEFAULT x'ff00275c', tb TINYBLOB, lb LONGBLOB,
  e ENUM('2', '1', '😀'), s SET('a', '🎉'), j JSON, g GEOMETRY,
  hidden INT INVISIBLE, computed INT AS (tiny + 1) VIRTUAL, kept INT AS (tiny + 2) STORED,
  KEY by_text (v(10), tiny DESC),
  CONSTRAINT to_shop FOREIGN KEY (shop_id) REFERENCES shop (id) ON DELETE CASCADE,
  CONSTRAINT positive CHECK (tiny > -100)
) COMMENT 'it''s; odd';
INSERT INTO `a``.b; c\` (id, shop_id, tiny, small, medium, big, exact, short, single, rounded, wide,
  bit1, bit64, y, d, t, dt, ts, c, long_char, v, latin, wide_text, b, tb, lb, e, s, j, g, hidden)
VALUES
  (0, 1, -1, 7, -8388608, 18446744073709551615, -12345678901234567890123456789012345.000000000000000000000000000001,
   1.5, 1.2345678, 123.456, 0.30000000000000004e0, 1, x'ffffffffffffffff', 0, '0000-00-00', '-838:59:58.123',
   '2024-02-31 01:02:03.000004', '2024-10-27 02:30:00.5', 'é ', REPEAT('😀', 100), 'a''b\\\0\r\n\Z";', x'e980ff', '😀x',
   x'00ff', x'5c27', REPEAT(x'00ff5c27', 300000), '1', 'a,🎉', '{"k": [1, "😀\\n"], "pad": "0123456789"}', ST_GeomFromText('POINT(1 2)'), 5),
  (1, 1, 0, 0, 0, 0, 0, 0, 3.4028234e38, 0, 4.9e-324, 0, 0, 2155, '9999-12-31', '0', '0000-00-00', '0000-00-00',
   '', '', '', '', '', '', '', '', 'invalid', '', 'null', NULL, NULL),
  (2, 1, 3, 3, 3, 3, 3, 3, 16777217, 3, 1e300, 0, 3, 1999, '2000-01-01', '3', NULL, NULL,
   'x', 'x', 'x', 'x', 'x', 'x', 'x', 'x', '😀', '🎉', '{}', NULL, 3);
INSERT INTO `a``.b; c\` (id, shop_id) VALUES (3, 1), (4, 2), (900, 1);
DELETE FROM `a``.b; c\` WHERE id = 900;
CREATE TABLE parts (id INT PRIMARY KEY, v CHAR(20))
  PARTITION BY RANGE (id) (PARTITION low VALUES LESS THAN (1000), PARTITION high VALUES LESS THAN MAXVALUE);
INSERT INTO parts WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 49)
  SELECT x.i * 50 + y.i, CONCAT('row ', y.i) FROM n x, n y;
CREATE TABLE t.audit (id INT PRIMARY KEY);
CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n;
CREATE VIEW z_inner AS SELECT id, shop.twice(id) AS doubled FROM shop.parts;
CREATE VIEW a_outer AS SELECT COUNT(*) AS n FROM z_inner;
DELIMITER //
CREATE TRIGGER shop.counts AFTER INSERT ON shop.parts FOR EACH ROW
BEGIN UPDATE shop.shop SET orders = orders + 1 WHERE shop.id = 1; DO ';;'; END//
DELIMITER ;
CREATE TRIGGER audits AFTER INSERT ON parts FOR EACH ROW INSERT INTO t.audit VALUES (NEW.id);
CREATE EVENT purges ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01 00:00:00' DO DELETE FROM shop.parts;
