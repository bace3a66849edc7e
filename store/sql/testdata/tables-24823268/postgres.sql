--
-- PostgreSQL database dump
--

\restrict g6tPdMCZPW7WLcWEMZbFLxZV3WEPsFo7LqRkQtaWEXv1sEsEhEwywQpfhZBwCVk

-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: push_log_change(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.push_log_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $_$
DECLARE
	-- A transaction logs this many changes, and then one row for all the rest.
	max_logged CONSTANT INT = 10000;
	-- It counts them in a setting, which is null or empty at first.
	logged INT = coalesce(nullif(current_setting('push_.logged', true), ''), '0');
	account TEXT = coalesce(NEW.account, OLD.account);
	tag BIGINT = 0;
	enabled BIGINT = 0;
BEGIN
	IF logged > max_logged THEN
		RETURN NULL;
	END IF;
	-- A log that is gone or out of reach must not stop changes. Nor may another
	-- role's log be written with these rights. Servers check the same conditions,
	-- and then do without the log (feed_queries.go).
	IF NOT EXISTS (
		SELECT FROM pg_catalog.pg_class WHERE oid = to_regclass('push_changes')
			AND pg_get_userbyid(relowner) = current_user
			AND has_table_privilege(oid, 'SELECT')
			AND has_table_privilege(oid, 'INSERT')
			AND has_table_privilege(oid, 'DELETE')
			AND NOT relforcerowsecurity
			-- Another table may have taken the name of the log.
			AND 3 = (SELECT count(*) FROM pg_catalog.pg_attribute
				WHERE attrelid = pg_class.oid AND attname IN ('txid', 'tag', 'enabled'))
	) THEN
		RETURN NULL;
	END IF;
	PERFORM set_config('push_.logged', (logged + 1)::text, true);

	IF logged = max_logged OR TG_OP = 'TRUNCATE' OR OLD.account <> NEW.account THEN
		tag = 0; -- the change concerns more than one account
	ELSIF getdatabaseencoding() <> 'UTF8' AND account !~ '^[ -~]*$' THEN
		tag = 0; -- only printable ASCII surely has the numbers of Unicode
	ELSE
		FOR i IN 1 .. length(account) LOOP
			tag = (tag * 1000003 + ascii(substr(account, i, 1))) % 16777213;
		END LOOP;
		tag = tag + 1;
	END IF;
	IF TG_OP = 'INSERT' OR NEW.enabled <> OLD.enabled THEN
		enabled = NEW.enabled;
	END IF;
	INSERT INTO push_changes VALUES (txid_current(), tag, enabled);

	-- Now and then, trim the log. Keep the rows since the oldest transaction that
	-- still runs, and 20,000 rows before those.
	IF random() < 0.001 THEN
		DELETE FROM push_changes WHERE txid < (
			SELECT txid FROM push_changes
			WHERE txid < txid_snapshot_xmin(txid_current_snapshot())
			ORDER BY txid DESC OFFSET 20000 LIMIT 1);
	END IF;
	RETURN NULL;
END $_$;


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: push_changes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_changes (
    txid bigint NOT NULL,
    tag integer NOT NULL,
    enabled bigint NOT NULL
);

ALTER TABLE ONLY public.push_changes REPLICA IDENTITY FULL;


--
-- Name: push_kept; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_kept (
    owner text NOT NULL COLLATE pg_catalog."C",
    account text NOT NULL COLLATE pg_catalog."C",
    state bytea NOT NULL,
    key_id text NOT NULL
);


--
-- Name: push_registrations; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_registrations (
    account text NOT NULL COLLATE pg_catalog."C",
    service text NOT NULL COLLATE pg_catalog."C",
    node text NOT NULL COLLATE pg_catalog."C",
    options bytea,
    key_id text NOT NULL,
    client text NOT NULL,
    enabled bigint NOT NULL,
    errors bigint NOT NULL,
    refusals bigint NOT NULL,
    succeeded bigint NOT NULL,
    disabled bigint NOT NULL,
    cause text NOT NULL,
    failing bigint DEFAULT 0 NOT NULL,
    wishes bytea
)
WITH (fillfactor='90');


--
-- Name: COLUMN push_registrations.key_id; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON COLUMN public.push_registrations.key_id IS 'client_encoding=UTF8';


--
-- Name: push_schema; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_schema (
    version bigint NOT NULL
);

ALTER TABLE ONLY public.push_schema REPLICA IDENTITY FULL;


--
-- Name: push_visible_changes; Type: VIEW; Schema: public; Owner: -
--

CREATE VIEW public.push_visible_changes AS
 SELECT push_changes.txid,
    push_changes.tag,
    push_changes.enabled
   FROM public.push_changes
  WHERE (EXISTS ( SELECT
           FROM pg_trigger
          WHERE ((pg_trigger.tgfoid = ('public.push_log_change'::regproc)::oid) AND has_table_privilege(pg_trigger.tgrelid, 'SELECT'::text))));


--
-- Data for Name: push_changes; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_changes VALUES (0, 0, 0);
INSERT INTO public.push_changes VALUES (726, 8153241, 1795309997123456789);
INSERT INTO public.push_changes VALUES (727, 8153241, 1795313597123456789);
INSERT INTO public.push_changes VALUES (728, 8153241, 1795320797123456789);
INSERT INTO public.push_changes VALUES (729, 7064876, 1795327997123456789);
INSERT INTO public.push_changes VALUES (730, 14660334, 1795656956987654321);
INSERT INTO public.push_changes VALUES (731, 14660334, 1795660556987654321);
INSERT INTO public.push_changes VALUES (733, 15959833, 1795309997123456789);
INSERT INTO public.push_changes VALUES (734, 15959833, 1795313597123456789);
INSERT INTO public.push_changes VALUES (735, 15959833, 1795320797123456789);
INSERT INTO public.push_changes VALUES (736, 2452514, 1795327997123456789);
INSERT INTO public.push_changes VALUES (737, 132594, 1795656956987654321);
INSERT INTO public.push_changes VALUES (738, 132594, 1795660556987654321);


--
-- Data for Name: push_kept; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_kept VALUES ('', 'nurse@example.com', '\x944dc0936df5c35974f0de66d17176aad02dbba4ce5e5773e193b4bc38930c00da60f83365210f942a8ec6c1914cb211757a4b439177b14923ad72caed30b52944498f1f2e5ae32b1e246f362d7841fc98b2719272a083b97bcb9add027f3b0f721620da', 'k1');


--
-- Data for Name: push_registrations; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_registrations VALUES ('juliet@example.com', 'push.example.net', 'yxs32uqsflafdk3iuqo', '\x5b7b22766172223a22464f524d5f54595045222c2274797065223a2268696464656e222c2276616c756573223a5b22687474703a2f2f6a61626265722e6f72672f70726f746f636f6c2f707562737562237075626c6973682d6f7074696f6e73225d7d2c7b22766172223a22736563726574222c2276616c756573223a5b22657275696f323334767a7863326b6c612d3931225d7d2c7b22766172223a227365766572616c222c2274797065223a22746578742d6d756c7469222c2276616c756573223a5b226f6e65222c22222c225c753030336374687265655c7530303365225d7d5d', '', 'a3d1f0c2', 1795309997123456789, 0, 0, 0, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('juliet@example.com', 'push.example.net', '', NULL, '', '', 1795313597123456789, 3, 1, 1795317197123456789, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('juliet@example.com', 'push.example.org', 'gone', '\x5b5d', '', '', 1795320797123456789, 1, 0, 0, 1795324397123456789, 'item-not-found', 0, NULL);
INSERT INTO public.push_registrations VALUES ('ромео@пример.example', 'push.example.net', 'n''1" 🔔', '\x5b7b22766172223a22464f524d5f54595045222c2274797065223a2268696464656e222c2276616c756573223a5b22687474703a2f2f6a61626265722e6f72672f70726f746f636f6c2f707562737562237075626c6973682d6f7074696f6e73225d7d2c7b22766172223a22736563726574222c2276616c756573223a5b22657275696f323334767a7863326b6c612d3931225d7d2c7b22766172223a227365766572616c222c2274797065223a22746578742d6d756c7469222c2276616c756573223a5b226f6e65222c22222c225c753030336374687265655c7530303365225d7d5d', '', 'клиент', 1795327997123456789, 0, 0, 0, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('nurse@example.com', 'push.example.net', 'n1', NULL, '', 'c1', 1795656956987654321, 0, 0, 0, 0, '', 0, '\x0101011f020e4a756c69657427732070686f6e65080c636c69656e742f70686f6e6503106961676f406578616d706c652e6e65740312747962616c74406578616d706c652e6e6574041f021662616c6c40726f6f6d732e6578616d706c652e636f6d064a756c696574041a0117637279707440726f6f6d732e6578616d706c652e636f6d00051f0b6165732d3132382d67636d1030313233343536373839616263646566d00f');
INSERT INTO public.push_registrations VALUES ('nurse@example.com', 'push.example.net', 'urn:xmpp:push2:0#device', NULL, '', '', 1795660556987654321, 2, 0, 0, 0, '', 1795664156987654321, '\x01061c68747470733a2f2f707573682e6578616d706c652e6e65742f6162630721018088aca3cf0201011662616c6c40726f6f6d732e6578616d706c652e636f6d0007760300000141046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c2964fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f51066656463626139383736353433323130000103737562186d61696c746f3a61646d696e406578616d706c652e636f6d');
INSERT INTO public.push_registrations VALUES ('sealed-juliet@example.com', 'push.example.net', 'yxs32uqsflafdk3iuqo', '\x39bb70bcc5d34deff27ec62408c399c68bedd0a4713db123405ef83875869cea76ad408438e84184f7d8d5b299ae9047cb748d9986f8dcb2d89bb24c47be91aaa3e631415eb3f334088a7785090b20150ba3ae530af82ef47eaa05d7008bfa57bb6c5e8edfbe121a883af11916249face97a9fb0c2a556277efa95d5f2bde642bcd38bb0bb22a6c3ee2c0fe09c7a55d233b7e2c034c3e005d917ac813875d86402dfa65bd5f9ed01a8fc23a3ec48572e99bd57de10ef0c5457b20ccfe3c7303cc1127318de1321ca5cc5e3c44fffe013219ffa3a9b02f513c3f933536d148a7ed9dc4ab3b8662e49ef0878cb4aba92b0b58a1c4511bd47a6e29006bcc4e2e48c', 'k1', 'a3d1f0c2', 1795309997123456789, 0, 0, 0, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('sealed-juliet@example.com', 'push.example.net', '', NULL, '', '', 1795313597123456789, 3, 1, 1795317197123456789, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('sealed-juliet@example.com', 'push.example.org', 'gone', '\x9a8d27677769a622fe4a55b6280e3a2c93361ce3e7eabf7df354896031ed', 'k1', '', 1795320797123456789, 1, 0, 0, 1795324397123456789, 'item-not-found', 0, NULL);
INSERT INTO public.push_registrations VALUES ('sealed-ромео@пример.example', 'push.example.net', 'n''1" 🔔', '\xc912a39b47f8fe8d996022d78e9bc598776bc90ffd62159348abfebe9ad3b82bf868c52fb29f09e5325ea3ce9e26383c0764f5efa946d0ce0d0f1f06157311a1f4ad974cc2aff4b40acf5e1eb935ef407922ec737b20861ebd2dc582234d0a2443979654232b6e0f48242127acb9d3ed13884decb0632e1fc54617bb6ef78cfbf8c0e507ad9c96e3390ab14d0bc97ae9a7bdffbde10cabb9027f106d05c25b1acc35a354abe0584cae054b26e89a6ec7132be842e9c6cd12097a722b1cd9c283ba0052c6eec3af829961752c6fb769587112f9a521eb9cfe53634d271b995994af74177c9966ec51cf66b63bf0667b1661c2567cd489eada0f6dd4f7cdbbf09a', 'k1', 'клиент', 1795327997123456789, 0, 0, 0, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('sealed-nurse@example.com', 'push.example.net', 'n1', NULL, 'k1', 'c1', 1795656956987654321, 0, 0, 0, 0, '', 0, '\x1902201e93894e530fbc8e098f2a3b6aa093ec0f9aaf139a97cf5d0a0f3f6582f3cecc1879217614054b995655d39326a5a123a901838422b5bc4916d2541a1548529b1dd970773a705d4541beb979c0f5134eeb98dad441e6823714e96c6c3396271bee5acc77fdeebb61d0532cb1dd88c990da3621b69a93d0da57e983dcf22275b6ea51363044a86441322e5764c7b908b1a80fc5dee3f6fc26320ec390fb7ab6a103542a9351e2f2124ae1ae7db859b3d770e27890a973ba85bca9948a89ab76');
INSERT INTO public.push_registrations VALUES ('sealed-nurse@example.com', 'push.example.net', 'urn:xmpp:push2:0#device', NULL, 'k1', '', 1795660556987654321, 2, 0, 0, 0, '', 1795664156987654321, '\x483fc8d0020f439053014bb6fd29ab754c39f5e4dfb7a433201da7196455c2f8214ea9f763bbe02a7e8dea3ea6d51eb72ee49678b4758487e827c8e703ab0748c93c4fe083afdc0bcc1e85d56e0e0845926f6037fbe14a91f1567e6453b9c326c5ba54e547cf1fb7457e288cac513e3f4f5a86b5e7c480d868cda47f501e189af84703114eb6c095594e111ab2580c8e7a81d74777b3a99afc15188dfdc4b6bf8daf55c166fc67493b0fcdf9a00d9009948116772e0e3583e2168eca6dd95bb0ba0f16eafdbcc9a7175d223e0efb6121532108dd1d3d');


--
-- Data for Name: push_schema; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_schema VALUES (2);


--
-- Name: push_kept push_kept_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.push_kept
    ADD CONSTRAINT push_kept_pkey PRIMARY KEY (owner, account);


--
-- Name: push_registrations push_registrations_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.push_registrations
    ADD CONSTRAINT push_registrations_pkey PRIMARY KEY (account, service, node);


--
-- Name: push_changes_txid; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX push_changes_txid ON public.push_changes USING btree (txid);


--
-- Name: push_registrations push_log_row; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER push_log_row AFTER INSERT OR DELETE ON public.push_registrations FOR EACH ROW EXECUTE FUNCTION public.push_log_change();

ALTER TABLE public.push_registrations ENABLE ALWAYS TRIGGER push_log_row;


--
-- Name: push_registrations push_log_truncate; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER push_log_truncate AFTER TRUNCATE ON public.push_registrations FOR EACH STATEMENT EXECUTE FUNCTION public.push_log_change();

ALTER TABLE public.push_registrations ENABLE ALWAYS TRIGGER push_log_truncate;


--
-- Name: push_registrations push_log_update; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER push_log_update AFTER UPDATE ON public.push_registrations FOR EACH ROW WHEN ((((((((old.account IS DISTINCT FROM new.account) OR (old.service IS DISTINCT FROM new.service)) OR (old.node IS DISTINCT FROM new.node)) OR (old.options IS DISTINCT FROM new.options)) OR (old.wishes IS DISTINCT FROM new.wishes)) OR (old.client IS DISTINCT FROM new.client)) OR (old.disabled IS DISTINCT FROM new.disabled))) EXECUTE FUNCTION public.push_log_change();

ALTER TABLE public.push_registrations ENABLE ALWAYS TRIGGER push_log_update;


--
-- PostgreSQL database dump complete
--

\unrestrict g6tPdMCZPW7WLcWEMZbFLxZV3WEPsFo7LqRkQtaWEXv1sEsEhEwywQpfhZBwCVk

